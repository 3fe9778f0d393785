package main

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// All replicas crash halfway through an upgrade from 0.4.0, with --auto-recover. A new leader continues
// the cluster. A leader of 0.4.0 begins a generation, for which it needs the promise of the new node.
func TestProcess_MixedClusterRestarts(t *testing.T) {
	t.Parallel()
	for leader, release := range []string{"current", "0.4.0"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t, "--ephemeral", "--auto-recover", "45s")
			d.binary = buildRelease(t, "0.4.0")
			d.begin()
			all := d.replicas
			d.stop(syscall.SIGTERM, d.add(1)...)() // 0.4.0 waits only if there is a former member
			d.stop(syscall.SIGKILL, all[0])()
			all[0].cli.binary = ""
			d.restart(all[0])
			d.awaitVoters(all)
			d.awaitWork()
			makeLeader(t, all[leader], all)
			d.stop(syscall.SIGKILL, all[2])()
			d.awaitWork() // all[2] now lacks writes, so it cannot win the next election
			d.stopWriting()
			d.stop(syscall.SIGKILL, all[:2]...)()
			before := len(d.runs("mailer"))

			for _, n := range all {
				if err := os.RemoveAll(filepath.Join(n.dir, "running")); err != nil { // as after a long outage
					t.Fatal(err)
				}
			}
			all[leader].again()
			all[2].again()
			eventually(t, "an election", func() bool { return all[2].tryStatus().LeaderID == id(all[leader]) })
			all[1-leader].again()
			for end := time.Now().Add(3 * time.Minute); len(d.runs("mailer")) == before; <-time.After(time.Second) {
				if time.Now().After(end) {
					t.Fatalf("the work has not resumed:\n%s", all[leader].text())
				}
			}
			d.admit(all)
			for _, n := range all {
				n.workerNamed("worker")
				if s := n.status(); s.Generation != d.cluster.Generation+uint64(leader) {
					t.Errorf("%s is in generation %d under the leader %s", id(n), s.Generation, s.LeaderID)
				}
			}
			for name := range d.leaseKeys {
				d.runs(name)
			}
		})
	}
}
