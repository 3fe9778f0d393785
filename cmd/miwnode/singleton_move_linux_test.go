package main

import (
	"testing"

	"github.com/miwnode/miwnode/internal/wire"
)

func TestMove_SingletonInput(t *testing.T) {
	n := newCLI(t).startNode("a", "--bind", "127.0.0.1:0", "--singleton", "mail/out=sleep 100", "--singleton", "twin=sleep 100")
	run, self := n.commandLine.run, n.status().NodeID
	for _, key := range []string{"mail/out", "twin"} {
		eventually(t, key+" is held", func() bool { node, _ := n.holder(key); return node != "" })
	}
	run("exec", "--once", "--key", "migrate", "--", "true").ends(0)
	run("exec", "--wait", "1m", "--key", "lock", "--", "true").ends(0)
	n.commandLine.start("exec", "--key", "pool", "--limit", "2", "--", "sh", "-c", `echo up >"$0"; exec sleep 100`, n.commandLine.write("up", ""))
	eventually(t, "the command runs", func() bool { return n.commandLine.contents("up") != "" })
	for key, want := range map[string]string{"migrate": "it is a Once", "lock": "a lock", "mail/uot": "no singleton", "pool": "held in slots"} {
		run("move", key, "--to", self).ends(1).complains(want)
	}
	run("move", "mail/out", "--to", "nobody").ends(1).complains("no instance")

	n.do("PUT", "/v1/groups/g", wire.PutGroupRequest{Workloads: []wire.WorkloadRequest{{Key: "twin"}}}, nil)
	run("move", "twin", "--to", self).ends(1).says("using g/twin; add --singleton")
	run("move", "twin", "--to", self, "--singleton").ends(0)
	run("revoke", "pool#0").ends(0)
}

func TestProcess_MoveSingleton(t *testing.T) {
	t.Parallel()
	nodes := newCLI(t).startCluster(3, "--singleton", "mail/out=sleep 100")
	n := nodes[0]
	for _, to := range []string{id(nodes[1]), id(nodes[2]), id(n)} {
		eventually(t, "two replicas wait", func() bool {
			var all wire.Leases
			n.do("GET", "/v1/leases?key=mail/out", nil, &all)
			return len(all.Leases) == 1 && all.Leases[0].Waiters == 2
		})
		n.commandLine.run("move", "mail/out", "--to", to, "--by", "ann", "--reason", "slow disk").ends(0).
			shows("mail/out: moving to " + to + " (see miwnode why mail/out for progress)")
		eventually(t, to+" holds the key", func() bool { node, _ := n.holder("mail/out"); return node == to })
	}
	n.commandLine.run("history", "--key", "mail/out").ends(0).shows("ann", "singleton move: slow disk")
}
