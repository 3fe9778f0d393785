package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// newCorrupting returns a cluster in which the node at offset from the leader applies "wrong"
// where an entry contains "right".
func newCorrupting(t *testing.T, offset int) (c *nodetest.Cluster, victim int) {
	var corrupt [3]atomic.Bool
	c = nodetest.New(t, nodetest.Config{Unchecked: true, Seams: func(i int, s *failpoint.Hooks) {
		corrupt[i].Store(false)
		testhook.Attach(s, testhook.Hooks{Corrupt: func(entry *raft.Log) []byte {
			if !corrupt[i].Load() {
				return entry.Data
			}
			return bytes.ReplaceAll(entry.Data, []byte("right"), []byte("wrong"))
		}})
	}})
	c.WaitReady()
	victim = (c.WaitLeader() + offset) % 3
	corrupt[victim].Store(true)
	return c, victim
}

func TestDivergence_MinorityStopsUntilRebuilt(t *testing.T) {
	t.Parallel()
	for offset, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, victim := newCorrupting(t, offset)
				other, n := (victim+1)%3, c.Node(victim)
				token := acquire(t, c, victim, "own")
				session, err := n.Session(c.Context(time.Second))
				must(t, err)
				run, err := beginRun(c.Context(time.Second), n, "own", token)
				must(t, err)
				acquire(t, c, other, "right")

				c.Until(2*time.Second, "the end of its work", func() bool { return n.Holder().SessionByID(session).Remaining() <= 0 })
				wantText(t, n.Healthy(), "replica differs from the majority")
				run.Returned()
				wantText(t, c.Err(victim), "move its data directory aside")
				if err := c.TryStart(victim); !errors.Is(err, node.ErrDataDirDamaged) {
					t.Fatalf("restart returned %v", err)
				}

				c.Wipe(victim)
				c.Start(victim)
				time.Sleep(20 * time.Second)
				c.WaitReady(0, 1, 2)
				if holderOf(c, victim, "right") != other {
					t.Error("a healthy node lost its lease")
				}
				c.Check()
			})
		})
	}
}

func TestDivergence_FollowerStopsServingWithoutMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, victim := newCorrupting(t, 1)
		leader, down, n := c.Leader(), (victim+1)%3, c.Node(victim)
		session, err := n.Session(c.Context(time.Second))
		must(t, err)
		c.Crash(down)
		// No lease differs here.
		_, err = n.Submit(c.Context(time.Second), &fsm.MarkInstance{InstanceId: n.InstanceID(), Mark: fsm.MarkCordon, Reason: "right"})
		must(t, err)
		time.Sleep(3 * time.Second)

		_, _, readErr := n.Read(c.Context(time.Second), node.Local)
		_, writeErr := n.Submit(c.Context(time.Second), &fsm.Acquire{Key: "k", SessionId: session})
		_, renewErr := n.KeepAlive(c.Context(time.Second), session)
		for _, err := range []error{n.ReadyErr(), readErr, writeErr} {
			wantText(t, err, "replica differs from that of leader")
		}
		if renewErr == nil {
			t.Error("a keep-alive was confirmed")
		}
		acquire(t, c, leader, "k")

		c.Start(down)
		c.Until(10*time.Second, "a decision", func() bool { return !c.Running(victim) })
		c.WaitReady(leader, down)
	})
}

func TestDivergence_NoFalseAlarms(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSnapshotting(t, 2)
		victim, _ := s.lagging()
		s.Rejoin(victim)
		s.WaitReady(s.Add())
		for i := range 8 {
			acquire(t, s.Cluster, i%4, fmt.Sprint("k", i))
			must(t, s.Node((i+1)%4).RestartRaft("test"))
			s.fill(i%4, 50)
			if got := metricValue(t, s.Node(i%4), "miw_replica_mismatches_total"); got != 0 {
				t.Fatalf("round %d: %v mismatches", i, got)
			}
			s.Restart(i % 4)
			s.WaitReady(0, 1, 2, 3)
		}
	})
}
