package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// A node without a snapshot restarts with an empty replica. The first leader after such a
// restart must not initialize the cluster again.
func TestNode_FullRestartDoesNotBootstrapAgain(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := nodetest.New(t, nodetest.Config{Nodes: nodes, Seed: 71})
				c.WaitReady()
				for range 3 {
					for i := range nodes {
						c.Crash(i)
					}
					for i := range nodes {
						c.Start(i)
					}
					c.WaitReady()
				}
				events, ok := c.Node(0).View().Events(fsm.EventID{})
				if !ok {
					t.Fatal("events are missing")
				}
				added := 0
				for e := range events {
					if e.Type == fsm.EventMemberAdded {
						added++
					}
				}
				if added != nodes {
					t.Errorf("%d members were added, want %d", added, nodes)
				}
			})
		})
	}
}

// The survivor of a cluster that has lost its majority never reports all voters alive while
// there is no quorum.
func TestStatus_QuorumOnLastSurvivor(t *testing.T) {
	t.Parallel()
	for _, leads := range []bool{true, false} {
		for _, how := range []string{"crashed", "cut off"} {
			t.Run(fmt.Sprintf("leads_%t/%s", leads, how), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := nodetest.New(t, nodetest.Config{Seed: 72})
					c.WaitReady()
					c.WaitVoters(3)
					time.Sleep(2 * time.Second)
					last := c.WaitLeader()
					if !leads {
						last = (last + 1) % 3
					}
					for i := 1; i < 3; i++ {
						if how == "crashed" {
							c.Crash((last + i) % 3)
						} else {
							c.Isolate((last + i) % 3)
						}
					}
					gone := time.Now()
					for time.Since(gone) < 15*time.Second {
						s := c.Node(last).Status()
						if s.Quorum.Voters != 3 || s.Quorum.OK && s.Quorum.Alive < 2 {
							t.Fatalf("after %v: %+v", time.Since(gone), s.Quorum)
						}
						if !s.Quorum.OK && s.Quorum.Alive == 3 {
							t.Fatalf("after %v all are alive and there is no quorum", time.Since(gone))
						}
						// This is how long an election takes when its requests get no
						// response.
						if since := time.Since(gone); since > 4*time.Second {
							if s.Quorum != (node.Quorum{Voters: 3, Alive: 1}) {
								t.Fatalf("after %v: %+v", since, s.Quorum)
							}
							if want := "no leader is known: 1 of 3 voters respond, 2 needed"; !strings.Contains(s.ReadyReason, want) {
								t.Fatalf("ready: %q, want %q", s.ReadyReason, want)
							}
						}
						time.Sleep(50 * time.Millisecond)
					}
					_, err := c.Node(last).Submit(c.Context(time.Second), &fsm.CloseSession{SessionId: "s", Reason: fsm.CloseClosed})
					if !errors.Is(err, fsm.ErrNoQuorum) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "1 of 3 voters respond") {
						t.Errorf("a command: %v", err)
					}
					for i := 1; i < 3; i++ {
						if how == "crashed" {
							c.Start((last + i) % 3)
						} else {
							c.Rejoin((last + i) % 3)
						}
					}
					c.WaitReady()
					c.Until(10*time.Second, "all to be seen", func() bool {
						return c.Node(last).Status().Quorum == node.Quorum{Voters: 3, Alive: 3, OK: true}
					})
				})
			})
		}
	}
}

// Without a quorum, a survivor names the missing voters and says what to do.
func TestStatus_NamesMissingVoters(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	const (
		start     = "start them with their data directories; if they are gone for good, run miwnode recover on a survivor"
		startSome = "start the other missing voters with their data directories; if they are gone for good, run miwnode recover on a survivor"
		startOver = "replace all replicas at once with empty ones (scale to zero and back), or run miwnode recover on a survivor"
		lost      = "too few voters still have their data: "
	)
	for _, tt := range []struct {
		name          string
		voters, empty int
		ephemeral     bool
		generatedIDs  bool
		advice        string
	}{
		{"down", 3, 0, false, false, start},
		{"one empty", 5, 1, false, false, startSome},
		{"empty under the same IDs", 3, 2, false, false, lost + "run miwnode recover on a survivor"},
		{"empty at the same addresses", 7, 4, false, true, lost + "run miwnode recover on a survivor"},
		{"ephemeral and down", 5, 0, true, true, "if they are gone for good, " + startOver},
		{"ephemeral and empty", 3, 2, true, true, lost + startOver},
	} {
		bubble(t, tt.name, nodetest.Config{Nodes: tt.voters, Voters: tt.voters, Edit: func(i int, cfg *node.Config) {
			if cfg.Ephemeral = tt.ephemeral; !tt.generatedIDs {
				cfg.ID = fmt.Sprint("n", i)
			}
		}}, func(t *testing.T, c *nodetest.Cluster) {
			c.WaitReady()
			c.Converge()
			majority := tt.voters/2 + 1
			var missing []string
			for i := range majority {
				missing = append(missing, c.Node(i).ID()+" at "+c.Node(i).Addr())
				c.Crash(i)
			}
			for i := range tt.empty {
				missing[i] += " (came back with an empty data directory)"
				c.Wipe(i)
				c.Start(i)
			}
			slices.Sort(missing)
			want := fmt.Sprintf("not_ready: no leader is known: %d of %d voters respond, %d needed; missing: %s; %s",
				majority-1, tt.voters, majority, strings.Join(missing, ", "), tt.advice)
			time.Sleep(15 * time.Second)
			for range 30 {
				time.Sleep(time.Second)
				if got := c.Node(tt.voters - 1).Status().ReadyReason; got != want {
					t.Fatalf("got  %s\nwant %s", got, want)
				}
			}
		})
	}
}

func TestStatus_BeforeTheCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Seed: 73, Idle: true})
		for i, want := range []string{"1 of 3 expected nodes seen", "2 of 3 expected nodes seen"} {
			c.Start(i)
			time.Sleep(3 * time.Second)
			if got := c.Node(0).Status().ReadyReason; !strings.Contains(got, want) {
				t.Errorf("ready: %q, want %q", got, want)
			}
			_, err := c.Node(0).Submit(c.Context(time.Second), &fsm.CloseSession{SessionId: "s", Reason: fsm.CloseClosed})
			if !errors.Is(err, fsm.ErrNoQuorum) || fsm.CodeOf(err) != fsm.CodeNotReady || !strings.Contains(err.Error(), want) {
				t.Errorf("a command: %v, want %q", err, want)
			}
			if got := errdetail.ReasonOf(err); got != errdetail.NoCluster {
				t.Errorf("reason is %q, want no_cluster", got)
			}
		}
		c.Start(2)
		c.WaitReady()
		leader := c.WaitLeader()
		id := c.Node(leader).ID()
		for i := range 3 {
			err := c.Node(i).StepDown(c.Context(time.Second), id)
			if !errors.Is(err, fsm.ErrWrongState) || !strings.Contains(err.Error(), "is already the leader") {
				t.Errorf("step down to the leader itself, asked of node %d: %v", i, err)
			}
		}
		if c.Leader() != leader {
			t.Error("the leader has changed")
		}
	})
}
