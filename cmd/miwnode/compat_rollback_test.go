package main

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/wire"
)

// eachDeployment runs a parallel subtest for persistent replicas, which restart on their data
// directories, and for ephemeral ones, which are replaced by empty ones. update moves the oldest
// replica to d.binary.
func eachDeployment(t *testing.T, test func(t *testing.T, d *deployment, update func())) {
	t.Run("persistent", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t)
		test(t, d, func() {
			p := d.replicas[0]
			d.stop(syscall.SIGTERM, p)()
			p.commandLine.binary = d.binary
			d.restart(p)
		})
	})
	t.Run("ephemeral", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t, "--ephemeral", "--bootstrap-grant-delay=0s")
		test(t, d, func() { d.roll(1, 1, syscall.SIGTERM) })
	})
}

// A cluster of the last release is upgraded, rolled back and upgraded again under load.
func TestProcess_Rollback(t *testing.T) {
	t.Parallel()
	eachDeployment(t, testRollback)
}

func testRollback(t *testing.T, d *deployment, update func()) {
	previous, current := buildRelease(t), newCLI(t)
	run := func(args ...string) result { // the current CLI, against the oldest replica
		return current.with("MIW_DATA_DIR=" + d.replicas[0].dir).run(args...)
	}
	d.beginRelease()

	checkpoint := wire.CheckpointRequest{Key: "held", Token: d.writer.lease.Token}
	store := func(count int) {
		c := d.replicas[0].client()
		for range count {
			checkpoint.Sequence++
			checkpoint.Value = bytes.Repeat(fmt.Appendf(nil, "%8d", checkpoint.Sequence), 8<<10)
			if _, err := c.Do(t.Context(), admin.Request{Method: "PUT", Path: "/v1/checkpoints", Body: checkpoint}, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	var done []string // keys of the work that has run once
	deploy := func(binary string) {
		t.Helper()
		store(1)
		done = append(done, fmt.Sprint("migration-", len(done)))
		run("exec", "--once", "--key", done[len(done)-1], "--", "echo", "ran").ends(0).shows("ran\n")
		checkChanges, resume := d.pauseAndReload(fmt.Sprint("deploy-", len(done)))
		d.binary = binary
		for i := range 3 {
			update()
			rollbackHasBegun := i < 2 && d.replicas[0].commandLine.binary != previous
			if rollbackHasBegun && addsStateVersion {
				run("upgrade", "finalize").ends(1).complains("upgrade")
			}
			d.awaitWork()
		}
		d.awaitVoters(d.replicas)
		d.awaitSchedule()
		for _, p := range d.replicas {
			var page wire.Checkpoints
			p.get("/v1/checkpoints?consistency=linearizable&key=held", &page)
			if c := page.Checkpoints; len(c) != 1 || !bytes.Equal(c[0].Value, checkpoint.Value) {
				t.Fatalf("%s lacks checkpoint %d", id(p), checkpoint.Sequence)
			}
			p.wantStateVersion(releaseVersion)
			for _, key := range done {
				p.commandLine.run("exec", "--once", "--key", key, "--", "false").ends(0)
			}
		}
		checkChanges()
		resume()
	}

	deploy("")
	run("status").ends(0).shows("rollback    possible")
	store(1050) // 64 MiB of log cause a snapshot, and the start of the log is deleted
	d.awaitSnapshots()
	deploy(previous)
	d.awaitSnapshots() // an empty replica has received one
	deploy("")

	run("upgrade", "finalize").ends(0).shows(finalAt(fsm.Version))
	if addsStateVersion {
		run("status").ends(0).shows("rollback    miwnode itself must be ")
	} else {
		run("status").ends(0).shows("rollback    possible")
	}
	d.verify()
}

// The last release still delays its newest state version. The first upgraded replica ends that delay
// while the work runs, and the cluster can return to that release.
func TestProcess_RollbackAfterTheReleasesDelay(t *testing.T) {
	t.Parallel()
	eachDeployment(t, func(t *testing.T, d *deployment, update func()) {
		d.flags = append(d.flags, "--upgrade-delay", "24h")
		d.beginRelease()
		d.replicas[0].wantStateVersion(releaseVersion - 1)
		for _, d.binary = range []string{"", buildRelease(t)} {
			for range 3 {
				update()
				d.awaitWork()
				d.replicas[0].wantStateVersion(releaseVersion)
			}
			d.awaitSchedule()
		}
		d.verify()
	})
}

// awaitSnapshots waits until every replica has a complete snapshot.
func (d *deployment) awaitSnapshots() {
	d.t.Helper()
	for _, p := range d.replicas {
		eventually(d.t, id(p)+" has a snapshot", func() bool {
			all, _ := filepath.Glob(filepath.Join(p.dir, "snapshots", "*")) // the pattern is valid
			return slices.ContainsFunc(all, func(name string) bool { return filepath.Ext(name) != ".tmp" })
		})
	}
}

// A cluster that this release has bootstrapped with an explicit upgrade delay is rolled back too,
// here after a crash of its only node.
func TestProcess_RollbackOfNewCluster(t *testing.T) {
	t.Parallel()
	previous := buildRelease(t)
	n := newCLI(t).with("MIW_UPGRADE_DELAY=7d").startNode("data", "--bind", clusterAddrs(t, 1)[0])
	n.commandLine.run("exec", "--once", "--key", "migration", "--", "true").ends(0)
	n.signal(syscall.SIGKILL)
	n.ends(-1)
	n.commandLine.binary = previous
	n.again()
	n.ready()
	n.commandLine.run("exec", "--once", "--key", "migration", "--", "false").ends(0)

	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.commandLine.binary, n.args = "", append(n.args, "--upgrade-delay", "0")
	n.again()
	n.ready()
	eventually(t, "the version rises without a delay", func() bool { return n.status().Version == fsm.Version })
}
