package main

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// pastRelease is a release whose stored data is in testdata.
type pastRelease struct {
	name    string // such as 0.1.0; it also names its directory
	version uint32 // its newest state version
}

var pastReleases = []pastRelease{{"0.1.0", 4}, {"0.2.0", 8}, {"0.3.0", 12}, {"0.4.0", 13}, {"0.5.0", 14}, {"0.6.0", 15}, {"0.7.0", 16}}

// hasBackups reports whether the release can write a backup.
func (r pastRelease) hasBackups() bool { return r.version >= 8 }

// hasSchedules reports whether the release has schedules and minimum holds.
func (r pastRelease) hasSchedules() bool { return r.version >= 8 }

// hasCheckpoints reports whether the release has checkpoints, work that runs once, and slots.
func (r pastRelease) hasCheckpoints() bool { return r.version >= 11 }

// hasClasses reports whether the release has classes of grants, and lets a holder delete its checkpoint.
func (r pastRelease) hasClasses() bool { return r.version >= 13 }

// pausesSingletons reports whether the release can pause a singleton and change a worker's settings.
func (r pastRelease) pausesSingletons() bool { return r.version >= 14 }

// hasCompatiblePlans reports whether the release accepts a plan from before a member joined.
func (r pastRelease) hasCompatiblePlans() bool { return r.version >= 14 }

// retriesSchedules reports whether the release retries a failed run, spreads singletons, and deletes
// the checkpoint of a deleted worker.
func (r pastRelease) retriesSchedules() bool { return r.version >= 15 }

// measuresLoads reports whether the release has measured loads, crash holds and the zones of runs, and
// lets the waiters of a singleton take turns after short grants.
func (r pastRelease) measuresLoads() bool { return r.version >= 16 }

// eachRelease runs a subtest for each release.
func eachRelease(t *testing.T, test func(*testing.T, pastRelease)) {
	for _, r := range pastReleases {
		t.Run(r.name, func(t *testing.T) { test(t, r) })
	}
}

// A node started on a data directory of a release has all the state that the
// release recorded, keeps it over a second start, and continues from it.
func TestReleasedDataDirectory(t *testing.T) {
	eachRelease(t, func(t *testing.T, r pastRelease) {
		root, want := unpackRelease(t, r, "data.zip")
		dir := filepath.Join(root, "data")
		synctest.Test(t, func(t *testing.T) {
			advanceTo(want)
			checkReleasedState(t, startOnFixture(t, dir, true).View(), want)
		})
		synctest.Test(t, func(t *testing.T) {
			advanceTo(want)
			n := startOnFixture(t, dir, false)
			checkReleasedState(t, n.View(), want)
			checkContinues(t, n, r, want)
		})
	})
}

// Inspect reads all of a release's state, including the journal, and Recover
// continues from it without Moved.
func TestReleasedDataDirectory_Recover(t *testing.T) {
	eachRelease(t, func(t *testing.T, r pastRelease) {
		root, want := unpackRelease(t, r, "data.zip")
		dir := filepath.Join(root, "data")
		in := inspectRelease(t, dir, want)
		if _, err := node.Recover(dir, node.RecoverOptions{AssumeDead: true}); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) { checkRecovered(t, startOnFixture(t, dir, false), r, in.State) })
	})
}

// Inspect reads all the state in a release's backup, and a node continues from it after Restore.
func TestReleasedBackup(t *testing.T) {
	eachRelease(t, func(t *testing.T, r pastRelease) {
		if !r.hasBackups() {
			t.Skip("the release has no backups")
		}
		file, dir := filepath.Join("testdata", r.name, "backup"), t.TempDir()
		backup, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		body := backup[len("MIWBACKUP")+1:] // after the format come the size of the state, and the state
		in := inspectRelease(t, file, releasedRecords(t, r, body[8:][:binary.BigEndian.Uint64(body)]))
		if _, err := node.Restore(file, dir, node.RecoverOptions{AssumeDead: true}); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) { checkRecovered(t, startOnFixture(t, dir, false), r, in.State) })
	})
}

// uncommittedJob is the key of the last entry in the log of a cluster fixture's leader.
const uncommittedJob = "uncommitted"

// Three nodes of a release have crashed with different logs: n1 has an entry that was never committed,
// and n3 lacks acknowledged ones. In whichever order they return, they agree on a state with every
// acknowledged write. The election decides whether the uncommitted entry is part of it.
func TestReleasedCluster(t *testing.T) {
	testenv.SkipSlow(t)
	cases := map[string]struct {
		first, later []string
		ephemeral    bool
	}{
		"the former leader last":     {first: []string{"n2", "n3"}, later: []string{"n1"}},
		"the former leader first":    {first: []string{"n1", "n3"}, later: []string{"n2"}},
		"together":                   {first: []string{"n1", "n2", "n3"}},
		"together, and as ephemeral": {first: []string{"n1", "n2", "n3"}, ephemeral: true},
	}
	eachRelease(t, func(t *testing.T, r pastRelease) {
		for name, c := range cases {
			t.Run(name, func(t *testing.T) {
				root, want := unpackRelease(t, r, "cluster.zip")
				synctest.Test(t, func(t *testing.T) {
					advanceTo(want)
					network := fixtureNetwork(t)
					cfg := node.Config{Moved: true, BootstrapExpect: 3, Ephemeral: c.ephemeral}
					for _, id := range []string{"n1", "n2", "n3"} { // this order gives each its former address
						cfg.Join = append(cfg.Join, network.Host(id).IP()+":7400")
					}
					nodes := map[string]*node.Node{}
					for _, ids := range [][]string{c.first, c.later} {
						for _, id := range ids {
							cfg.DataDir = filepath.Join(root, id)
							nodes[id] = launchOnFixture(t, network.Host(id), cfg)
						}
						for _, id := range ids {
							awaitFixtureReady(t, nodes[id])
						}
					}

					_, committed := nodes["n1"].View().Job(uncommittedJob)
					if len(c.later) > 0 && committed != slices.Contains(c.first, "n1") {
						t.Errorf("the uncommitted entry is applied: %t", committed)
					}
					for id, n := range nodes {
						checkReleasedState(t, n.View(), want)
						if _, has := n.View().Job(uncommittedJob); has != committed {
							t.Errorf("%s and n1 disagree on the uncommitted entry", id)
						}
					}
					checkContinues(t, nodes["n1"], r, want)
					time.Sleep(2 * time.Minute) // the replicas compare their checksums, and the sessions expire
					for id, n := range nodes {
						if err := n.ReadyErr(); err != nil || n.View().Cluster().Generation != want[0].GetCluster().Generation {
							t.Errorf("%s is in generation %d: %v", id, n.View().Cluster().Generation, err)
						}
					}
				})
			})
		}
	})
}

// unpackRelease returns a copy of an archive in the release's directory, and the state in it.
func unpackRelease(t *testing.T, r pastRelease, archive string) (root string, records []*fsmpb.Record) {
	t.Helper()
	root = t.TempDir()
	z, err := zip.OpenReader(filepath.Join("testdata", r.name, archive))
	if err != nil {
		t.Fatal(err)
	}
	defer z.Close()
	if err := os.CopyFS(root, z); err != nil {
		t.Fatal(err)
	}
	state, err := os.ReadFile(filepath.Join(root, "state"))
	if err != nil {
		t.Fatal(err)
	}
	return root, releasedRecords(t, r, state)
}

// releasedRecords splits a snapshot, which must be at the release's state version.
func releasedRecords(t *testing.T, r pastRelease, snapshot []byte) []*fsmpb.Record {
	t.Helper()
	records := snapshotRecords(t, snapshot)
	if v := records[0].GetCluster().Version; v != r.version {
		t.Fatalf("the fixture is at state version %d, want %d", v, r.version)
	}
	return records
}

// inspectRelease checks that Inspect finds exactly the given state in a data directory or backup.
func inspectRelease(t *testing.T, path string, want []*fsmpb.Record) *node.Inspection {
	t.Helper()
	in, err := node.Inspect(path)
	if err != nil {
		t.Fatal(err)
	}
	var state bytes.Buffer
	if err := in.State.Snapshot(&state); err != nil {
		t.Fatal(err)
	}
	equal := func(a, b *fsmpb.Record) bool { return proto.Equal(a, b) }
	if !slices.EqualFunc(snapshotRecords(t, state.Bytes()), want, equal) || len(in.Warnings) > 0 {
		t.Errorf("the state at revision %d is not the release's; warnings: %q", in.State.Revision(), in.Warnings)
	}
	return in
}

// advanceTo moves the time of a bubble to a second after the last entry of a state, so that its grants are recent.
func advanceTo(records []*fsmpb.Record) {
	time.Sleep(time.Until(time.Unix(0, records[0].GetCluster().LastStamp).Add(time.Second)))
}

// fixtureNetwork returns a network for the nodes of one bubble.
func fixtureNetwork(t *testing.T) *memnet.Net {
	network := memnet.New(1)
	t.Cleanup(func() {
		time.Sleep(time.Minute) // gossip's timers outlive Run
		network.Close()
	})
	return network
}

// startOnFixture runs a single node until the test ends, and waits for it to be ready.
func startOnFixture(t *testing.T, dir string, moved bool) *node.Node {
	t.Helper()
	n := launchOnFixture(t, fixtureNetwork(t).Host("n1"), node.Config{DataDir: dir, Moved: moved})
	awaitFixtureReady(t, n)
	return n
}

// launchOnFixture runs a node until the test ends.
func launchOnFixture(t *testing.T, host *memnet.Host, cfg node.Config) *node.Node {
	t.Helper()
	cfg.Network, cfg.Bind, cfg.Insecure = host, fmt.Sprint(host.IP(), ":7400"), true
	// The system clock blocks in a read, which would keep the bubble's time from advancing.
	node.SetTestHooks(&cfg, failpoint.Hooks{Clock: clock.NewTestClock(1, 0)})
	n, err := node.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	running, stopped := context.WithCancel(context.Background())
	go func() {
		defer stopped()
		if err := n.Run(t.Context()); err != nil {
			t.Errorf("Run: %v", err)
		}
	}()
	t.Cleanup(func() { <-running.Done() })
	return n
}

func awaitFixtureReady(t *testing.T, n *node.Node) {
	t.Helper()
	select {
	case <-n.Ready():
	case <-time.After(limit):
		t.Fatalf("%s is not ready: %v", n.ID(), n.ReadyErr())
	}
	if v := n.View().Cluster().Version; v != 16 {
		t.Errorf("%s is ready at state version %d, want 16", n.ID(), v)
	}
}

// snapshotRecords splits a snapshot without fsm's reader, which is under test.
// The first record is the cluster's.
func snapshotRecords(t *testing.T, snapshot []byte) []*fsmpb.Record {
	t.Helper()
	const header = 12 // magic and version
	var records []*fsmpb.Record
	for in := bytes.NewReader(snapshot[header:]); ; {
		r := new(fsmpb.Record)
		if err := protodelim.UnmarshalFrom(in, r); err != nil {
			t.Fatal(err)
		}
		if r.GetEnd() != nil {
			return records
		}
		records = append(records, r)
	}
}
