package main

import (
	"slices"
	"syscall"
	"testing"
)

// An operator shrinks three nodes to one: one node is gone, and one leaves.
func TestProcess_LeaveAndRemove(t *testing.T) {
	t.Parallel()
	d := newDeployment(t)
	d.begin()
	nodes := d.replicas
	leaver := leader(t, nodes)
	others := slices.DeleteFunc(slices.Clone(nodes), func(n *nodeProcess) bool { return n == leaver })
	last, lost := others[0], others[1]
	d.awaitVoters(nodes)
	leaver.commandLine.run("status").ends(0).shows("3 of 3 voters alive", "1 more voter can fail")
	last.commandLine.run("members", "remove", "n9").ends(1).complains("not found", "n9")
	last.commandLine.run("members", "remove", id(lost)).ends(1).complains("wrong state", "leave")

	d.stop(syscall.SIGKILL, lost)()
	eventually(t, "the leader notices", func() bool { return leaver.status().Quorum.Alive == 2 })
	leaver.commandLine.run("status").ends(0).shows("2 of 3 voters alive; unavailable: "+id(lost), "0 more voters can fail")
	leaver.commandLine.run("leave").ends(1).complains("wrong state", "no majority")
	d.awaitWork()
	eventually(t, "the lost node is removed", func() bool { return last.commandLine.run("members", "remove", id(lost)).code == 0 })
	d.awaitVoters(d.replicas)

	leaver.commandLine.run("leave").ends(0).shows(id(leaver) + " has left the cluster")
	leaver.ends(0)
	d.route(others[:1])
	d.awaitVoters(d.replicas)
	last.commandLine.run("leave").ends(1).complains("wrong state", "only member")
	d.verifyAvailable()
}
