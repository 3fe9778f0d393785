package node_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// heldDisk blocks the log writes of one node.
type heldDisk struct {
	node atomic.Int32 // -1 = none
	held atomic.Int32 // number of blocked writes
	over chan error   // the result for each of them
}

func (d *heldDisk) hooks(i int, s *failpoint.Hooks) {
	s.LogStore = func(int) error {
		if int(d.node.Load()) != i {
			return nil
		}
		d.held.Add(1)
		return <-d.over
	}
}

// A leader sends entries before they are on its own disk, and raft counts the leader at once.
// An entry that the followers have acknowledged must not commit before that write completes.
func TestLeader_CommitsOnlyWhatIsOnItsDisk(t *testing.T) {
	t.Parallel()
	for name, fate := range map[string]error{"the disk goes on": nil, "the leader crashes and loses it": errors.New("the power is off")} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := &heldDisk{over: make(chan error)}
				disk.node.Store(-1)
				c := nodetest.New(t, nodetest.Config{Seed: 5, Seams: disk.hooks})
				c.WaitReady()
				leader := c.WaitLeader()
				other := (leader + 1) % 3
				const session = "0123456789abcdef0123456789abcdef" // a client session, which outlives the node
				open, err := c.Node(leader).Submit(c.Context(time.Second), &fsm.OpenSession{SessionId: session, TtlMs: 60_000})
				if err := errors.Join(err, fsm.ResultErr(open)); err != nil {
					t.Fatal(err)
				}
				disk.node.Store(int32(leader))
				// Short enough that the leader does not resign.
				_, err = c.Node(leader).Submit(c.Context(1400*time.Millisecond), &fsm.Acquire{Key: "k", SessionId: session})
				if !errors.Is(err, fsm.ErrUncertain) {
					t.Fatalf("with a disk that hangs the acquire ended with %v, want uncertain", err)
				}
				if disk.held.Load() == 0 {
					t.Fatal("no write was held")
				}
				for i := range 3 {
					if _, granted := c.Node(i).View().Lease("k"); granted {
						t.Fatalf("node %d has applied what the leader's disk has not", i)
					}
				}
				if c.Leader() != leader {
					t.Fatal("the leader has changed: the test shows nothing")
				}

				disk.node.Store(-1)
				settleWrites(disk.over, fate)
				if fate != nil {
					<-c.Done(leader)
					c.Until(10*time.Second, "another leader", func() bool { l := c.Leader(); return l >= 0 && l != leader })
					c.Start(leader)
					c.WaitReady()
				}
				// At least one follower had the entry, so it eventually commits.
				c.Until(10*time.Second, "the grant", func() bool {
					_, granted := c.Node(other).View().Lease("k")
					return granted
				})
				c.Converge()
			})
		})
	}
}

// settleWrites completes the blocked writes with err.
func settleWrites(over chan error, err error) {
	go func() {
		for {
			select {
			case over <- err:
			case <-time.After(time.Second):
				close(over)
				return
			}
		}
	}()
}
