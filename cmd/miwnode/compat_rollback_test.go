package main

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
)

// eachRollbackTarget runs a parallel subtest for each release to which a cluster can return.
func eachRollbackTarget(t *testing.T, test func(*testing.T, pastRelease)) {
	eachRelease(t, func(t *testing.T, r pastRelease) {
		if r.version < 12 {
			t.Skip("an upgraded cluster leaves the release's state version at once")
		}
		t.Parallel()
		test(t, r)
	})
}

// A cluster at a release's newest state version is upgraded, rolled back and upgraded again under load.
// Persistent replicas restart on their data directories, and ephemeral ones are replaced by empty ones.
func TestProcess_Rollback(t *testing.T) {
	t.Parallel()
	eachRollbackTarget(t, func(t *testing.T, r pastRelease) {
		t.Run("persistent", func(t *testing.T) {
			testRollback(t, r, newDeployment(t), func(d *deployment) {
				p := d.replicas[0]
				d.stop(syscall.SIGTERM, p)()
				p.cli.binary = d.binary
				d.restart(p)
			})
		})
		t.Run("ephemeral", func(t *testing.T) {
			testRollback(t, r, newDeployment(t, "--ephemeral"), func(d *deployment) { d.roll(1, 1, syscall.SIGTERM) })
		})
	})
}

// testRollback calls update to move the oldest replica to d.binary.
func testRollback(t *testing.T, r pastRelease, d *deployment, update func(*deployment)) {
	previous, current := buildRelease(t, r.name), newCLI(t)
	run := func(args ...string) result { // the current CLI, against the oldest replica
		return current.with("MIW_DATA_DIR=" + d.replicas[0].dir).run(args...)
	}
	d.flags = append(d.flags, "--crontab", d.write("crontab", fmt.Sprintf("# name: tick\n@every 1s echo $MIW_DUE >>%q\n", d.path("due"))))
	d.beginRelease(t, r)
	if !r.delaysUpgrades() {
		run("upgrade", "finalize").ends(1).complains("upgrade every node first")
	}
	// finalizeMixed checks that the version does not rise beside a member of the release.
	finalizeMixed := func() {
		t.Helper()
		supported := fsm.Version // by the addressed node
		if d.replicas[0].cli.binary == previous {
			supported = r.version
		}
		if ran := run("upgrade", "finalize"); r.delaysUpgrades() && supported == r.version {
			ran.ends(0).shows(finalAt(r.version))
		} else {
			ran.ends(1).complains("upgrade")
		}
	}

	checkpoint := api.CheckpointRequest{Key: "held", Token: d.writer.lease.Token}
	store := func(count int) {
		c := d.replicas[0].client()
		for range count {
			checkpoint.Sequence++
			checkpoint.Value = bytes.Repeat(fmt.Appendf(nil, "%8d", checkpoint.Sequence), 8<<10)
			if _, err := c.Do(t.Context(), api.Request{Method: "PUT", Path: "/v1/checkpoints", Body: checkpoint}, nil); err != nil {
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
		checkChanges, resume := d.pauseAndReload(r, fmt.Sprint("deploy-", len(done)))
		d.binary = binary
		for i := range 3 {
			if update(d); i < 2 {
				finalizeMixed()
			}
			d.awaitWork()
		}
		d.awaitVoters(d.replicas)
		d.awaitSchedule()
		for _, p := range d.replicas {
			var page api.Checkpoints
			p.get("/v1/checkpoints?consistency=linearizable&key=held", &page)
			if c := page.Checkpoints; len(c) != 1 || !bytes.Equal(c[0].Value, checkpoint.Value) {
				t.Fatalf("%s lacks checkpoint %d", id(p), checkpoint.Sequence)
			}
			if v := p.status().Version; v != r.version {
				t.Fatalf("%s is at state version %d, want %d", id(p), v, r.version)
			}
			for _, key := range done {
				p.cli.run("exec", "--once", "--key", key, "--", "false").ends(0)
			}
		}
		checkChanges()
		resume()
	}

	deploy("")
	offer := fmt.Sprintf("possible: releases with state version %d can still run until", r.version)
	switch r.version {
	case 12:
		offer = "possible: release 0.3.0 can still run until"
	case fsm.Version: // status speaks only of releases with an older version
		offer = fmt.Sprintf("impossible: releases without state version %d ", r.version)
	}
	eventually(t, "status says "+offer, func() bool { return strings.Contains(run("status").ends(0).out, offer) })
	store(1050) // 64 MiB of log cause a snapshot, and the start of the log is deleted
	d.awaitSnapshots()
	deploy(previous)
	d.awaitSnapshots() // an empty replica has received one
	deploy("")

	run("upgrade", "finalize").ends(0).shows(finalAt(fsm.Version))
	if out := run("status").ends(0).out; !strings.Contains(out, "impossible: ") {
		t.Errorf("status does not rule out a rollback:\n%s", out)
	}
	d.verify()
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
	eachRollbackTarget(t, testRollbackOfNewCluster)
}

func testRollbackOfNewCluster(t *testing.T, r pastRelease) {
	previous := buildRelease(t, r.name)
	n := newCLI(t).with("MIW_UPGRADE_DELAY=7d").startNode("data", "--bind", clusterAddrs(t, 1)[0])
	n.cli.run("exec", "--once", "--key", "migration", "--", "true").ends(0)
	n.signal(syscall.SIGKILL)
	n.ends(-1)
	n.cli.binary = previous
	n.again()
	n.ready()
	n.cli.run("exec", "--once", "--key", "migration", "--", "false").ends(0)

	n.signal(syscall.SIGTERM)
	n.ends(0)
	n.cli.binary, n.args = "", append(n.args, "--upgrade-delay", "0")
	n.again()
	n.ready()
	eventually(t, "the version rises without a delay", func() bool { return n.status().Version == fsm.Version })
}
