package node_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Every test in this file runs in a bubble.

// A release is the range of state versions at which a node serves. Zero means that of this build.
type release struct{ oldest, newest uint32 }

var (
	current     = release{}
	previous    = release{oldest: 12}             // 0.7.0
	unsupported = release{oldest: 12, newest: 15} // 0.6.0
)

const upgradeSteps = "upgrade every node to 0.7.0 first, or stop all nodes and then start them on this release"

// mixedCluster is a cluster whose nodes run different releases. It begins at state version 12, in
// which a client holds the lease "k".
type mixedCluster struct {
	*nodetest.Cluster
	t         *testing.T
	releases  [5]release  // from the next start
	ephemeral bool        // from the next start
	mute      atomic.Bool // the nodes of other releases do not describe themselves
	token     uint64
}

func mixed(t *testing.T, name string, first release, f func(*testing.T, *mixedCluster)) {
	m := &mixedCluster{releases: [5]release{first, first, first}}
	bubble(t, name, nodetest.Config{
		Edit: func(_ int, cfg *node.Config) { cfg.UpgradeDelay, cfg.Ephemeral = 24*time.Hour, m.ephemeral },
		Seams: func(i int, h *failpoint.Hooks) {
			r, hooks := m.releases[i], testhook.Of(h)
			h.OldestVersion, h.Version = r.oldest, r.newest
			hooks.Discover = func() error {
				if r != current && m.mute.Load() {
					return errors.New("busy")
				}
				return nil
			}
			testhook.Attach(h, hooks)
		},
	}, func(t *testing.T, c *nodetest.Cluster) {
		m.Cluster, m.t = c, t
		c.WaitReady()
		session := submit(t, c, 0, &fsm.OpenSession{SessionId: strings.Repeat("ab", 16), TtlMs: 60_000}).SessionId
		m.token = submit(t, c, 0, &fsm.Acquire{Key: "k", SessionId: session}).Token
		c.Converge()
		m.wantState(12, 0, 1, 2)
		f(t, m)
	})
}

// restart crashes the nodes, and starts them as another release.
func (m *mixedCluster) restart(r release, nodes ...int) {
	for _, i := range nodes {
		m.Crash(i)
	}
	for _, i := range nodes {
		m.releases[i] = r
		m.Start(i)
	}
}

// wantState checks that the nodes become ready at a state version, and that the client has its lease.
func (m *mixedCluster) wantState(version uint32, nodes ...int) {
	m.t.Helper()
	m.WaitReady(nodes...)
	for _, i := range nodes {
		v, _, err := m.Node(i).Read(m.Context(10*time.Second), node.Linearizable)
		must(m.t, err)
		if l, ok := v.Lease("k"); v.Cluster().Version != version || !ok || l.Token != m.token {
			m.t.Fatalf("node %d has state version %d and the lease %+v, want %d and token %d", i, v.Cluster().Version, l, version, m.token)
		}
	}
}

// wantExit checks that node i stops with an error that ends in text, and has not opened a session.
func (m *mixedCluster) wantExit(i int, text string) {
	m.t.Helper()
	m.Until(20*time.Second, fmt.Sprint("node ", i, " stops"), func() bool { return !m.Running(i) })
	if err := m.Err(i); err == nil || !strings.HasSuffix(err.Error(), text) {
		m.t.Fatalf("node %d has stopped with %v, want %q", i, err, text)
	}
	if _, ok := m.Node(i).View().Instance(m.Node(i).InstanceID()); ok {
		m.t.Errorf("node %d has opened a session", i)
	}
}

func TestOldestVersion_AllNodesRestart(t *testing.T) {
	t.Parallel()
	mixed(t, "together", unsupported, func(t *testing.T, m *mixedCluster) {
		m.restart(current, 0, 1, 2)
		m.wantState(16, 0, 1, 2)
		wantRollback(t, m.Node(0), "possible: miwnode itself can return to 0.7.0")
	})
	mixed(t, "one returns late, and not upgraded", unsupported, func(_ *testing.T, m *mixedCluster) {
		m.Crash(2)
		m.restart(current, 0, 1)
		m.wantState(16, 0, 1)
		m.Start(2)
		m.wantExit(2, "version 16 is needed: start a newer miwnode on this data directory")
		m.wantState(16, 0, 1)
		m.restart(current, 2)
		m.wantState(16, 2)
	})
}

func TestOldestVersion_EndsTheDelayOfThePreviousRelease(t *testing.T) {
	t.Parallel()
	mixed(t, "a follower is upgraded and rolled back", previous, func(t *testing.T, m *mixedCluster) {
		makeLeader(t, m.Cluster, 0)
		for _, r := range []release{current, previous, current} {
			m.restart(r, 1)
			m.wantState(16, 0, 1, 2)
		}
	})
	mixed(t, "a new node joins", previous, func(_ *testing.T, m *mixedCluster) {
		m.wantState(16, m.Add(), 0, 1, 2)
	})
}

// The previous release does not raise the version while a member is down.
func TestOldestVersion_WaitsForAMember(t *testing.T) {
	t.Parallel()
	for name, remedy := range map[string]func(*testing.T, *mixedCluster){
		"it returns": func(_ *testing.T, m *mixedCluster) { m.Start(2) },
		"it is removed": func(t *testing.T, m *mixedCluster) {
			must(t, m.Node(1).RemoveMember(m.Context(time.Minute), m.Node(2).ID()))
		},
		"the new node leads": func(t *testing.T, m *mixedCluster) {
			must(t, m.Node(0).StepDown(m.Context(time.Minute), m.Node(1).ID()))
		},
	} {
		mixed(t, name, previous, func(t *testing.T, m *mixedCluster) {
			makeLeader(t, m.Cluster, 0)
			m.Crash(1)
			m.Isolate(2)
			submitWithoutQuorum(m, 0) // node 1 now lacks an entry, so it cannot win the next election
			m.restart(current, 1)
			m.Crash(2)
			m.Rejoin(2)
			time.Sleep(15 * time.Second)

			n := m.Node(1)
			wantFailure(t, n.ReadyErr(), fsm.ErrNotReady, "node "+m.Node(2).ID()+" does not respond")
			if id, err := n.Session(m.Context(time.Second)); err == nil {
				t.Fatalf("the node has the session %s at state version 12", id)
			}
			pause := &fsm.PauseSingleton{Key: "mailer", Paused: true}
			_, err := n.Submit(m.Context(time.Second), pause)
			wantFailure(t, err, fsm.ErrNotReady, "from state version 12 to 16")
			create := &fsm.CreateWorker{WorkerId: "w" + strings.Repeat("a", 26), Name: "sync", Runtime: "func", Source: "f"}
			_, err = n.Submit(m.Context(time.Second), create) // this version would not check the name
			wantFailure(t, err, fsm.ErrNotReady, "from state version 12 to 16")
			m.wantState(12, 0)

			remedy(t, m)
			m.wantState(16, 1, 0)
			submit(t, m.Cluster, 1, pause)
			submit(t, m.Cluster, 1, create)
		})
	}
}

// Nobody removes a crashed ephemeral replica, so its replacement waits until it is reaped.
func TestOldestVersion_ReplacesACrashedEphemeralReplica(t *testing.T) {
	t.Parallel()
	mixed(t, "", previous, func(t *testing.T, m *mixedCluster) {
		m.ephemeral = true
		m.restart(previous, 0, 1, 2)
		makeLeader(t, m.Cluster, 0)
		m.Crash(2)
		n := m.Node(m.Add())
		m.Until(90*time.Second, "the replacement is ready", func() bool { return n.ReadyErr() == nil })
		wantVersion(t, m.Cluster, 16)
		wantMembers(t, m.Cluster, "0 1 3")
	})
}

// submitWithoutQuorum appends an entry to the log of a leader that has just lost its followers.
func submitWithoutQuorum(m *mixedCluster, leader int) {
	_, _ = m.Node(leader).Submit(m.Context(50*time.Millisecond), &fsm.RecordJob{Key: "filler"})
}

func TestOldestVersion_ExitsBesideAnUnsupportedMember(t *testing.T) {
	t.Parallel()
	// Whichever release leads, the cluster continues once the nodes are rolled back.
	for _, upgraded := range [][]int{{0}, {1}, {0, 1}, {1, 2}} {
		mixed(t, fmt.Sprint("upgraded ", upgraded), unsupported, func(t *testing.T, m *mixedCluster) {
			makeLeader(t, m.Cluster, 0)
			for _, i := range upgraded {
				m.Crash(i)
			}
			for _, i := range upgraded { // one at a time, because the first exit may take the quorum with it
				m.restart(current, i)
				m.wantExit(i, upgradeSteps)
			}
			m.restart(unsupported, upgraded...)
			m.wantState(12, 0, 1, 2)
		})
	}
	mixed(t, "the member does not vote", unsupported, func(t *testing.T, m *mixedCluster) {
		m.releases[3] = unsupported
		m.restart(previous, 0, 1, 2)
		m.wantState(12, 0, 1, 2)
		m.WaitReady(m.Add())
		m.restart(current, 1)
		m.wantExit(1, upgradeSteps)
		m.wantState(12, 0, 2, 3)
	})
}

// A leader may owe its quorum to an unsupported member that is too busy to describe itself. A raise
// would stop that member, and end the quorum.
func TestOldestVersion_NeedsAMajorityThatSupportsIt(t *testing.T) {
	t.Parallel()
	mixed(t, "", unsupported, func(t *testing.T, m *mixedCluster) {
		makeLeader(t, m.Cluster, 0)
		m.Crash(1)
		m.Crash(2)
		submitWithoutQuorum(m, 0)
		m.mute.Store(true)
		m.restart(current, 0)
		m.Start(1)
		time.Sleep(15 * time.Second)
		wantLeaderReason(t, m.Cluster, "no majority of the voters has confirmed state version 16", 0, 1)

		m.mute.Store(false)
		m.wantExit(0, upgradeSteps)
		m.Start(2)
		m.wantState(12, 1, 2)
	})
}

func TestOldestVersion_Join(t *testing.T) {
	t.Parallel()
	for ephemeral, steps := range map[bool]string{false: upgradeSteps, true: ": upgrade every node to 0.7.0 first"} {
		mixed(t, fmt.Sprint("beside an unsupported member, ephemeral ", ephemeral), unsupported, func(t *testing.T, m *mixedCluster) {
			m.ephemeral = ephemeral
			m.wantExit(m.Add(), steps)
			wantMembers(t, m.Cluster, "0 1 2")
			m.wantState(12, 0, 1, 2)
		})
	}
	mixed(t, "beside an unsupported node that the cluster refuses", previous, func(t *testing.T, m *mixedCluster) {
		m.restart(current, 0, 1, 2)
		m.wantState(16, 0, 1, 2)
		m.releases[3] = unsupported
		refused := m.Add()
		time.Sleep(5 * time.Second)
		m.wantState(16, m.Add())
		wantFailure(t, m.Node(refused).ReadyErr(), fsm.ErrNotReady, "supports only up to 15")
	})
}
