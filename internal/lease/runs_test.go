package lease_test

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
)

// A grant that no local holder claims, because its acquire was cancelled or its response lost,
// is released after a second.
func TestRunRegistry_ReleasesUnclaimedGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n, b := c.Nodes[1], c.Nodes[2]
		id, idB := n.OpenSession(), b.OpenSession()
		n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "h"})
		granted := time.Now()
		if _, ok := fakecluster.Eventually(time.Minute, func() bool { _, held := n.Machine.View().Lease("k"); return !held }); !ok {
			t.Fatal("never given back")
		}
		if d := time.Since(granted); d < time.Second || d > 1100*time.Millisecond {
			t.Errorf("given back after %v, want 1s", d)
		}
		// The same holds for a waiter that is granted the lease long after its holder has
		// gone.
		drop := n.Service.Holder.Runs.Claim("w", "h")
		dropB := b.Service.Holder.Runs.Claim("w", "x")
		token := b.Must(&fsm.Acquire{Key: "w", SessionId: idB, Holder: "x"}).Token
		n.Must(&fsm.Acquire{Key: "w", SessionId: id, Holder: "h", Wait: true})
		drop()
		time.Sleep(5 * time.Second)
		b.Must(&fsm.Release{Key: "w", Token: token, SessionId: idB})
		dropB()
		if l := fakecluster.MustLease(t, n, "w"); l.SessionID != id {
			t.Fatalf("lease %+v, want it granted to the place in the queue", l)
		}
		if took, ok := fakecluster.Eventually(time.Minute, func() bool { _, held := n.Machine.View().Lease("w"); return !held }); !ok || took > 1100*time.Millisecond {
			t.Errorf("given back after %v, want 1s", took)
		}
	})
}

// The holder's own release has timed out in a long outage, so the node's must say that the session was lost.
func TestRunRegistry_ReleaseReportsALostSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		n.Must(&fsm.Acquire{Key: "before", SessionId: id, Holder: "h"})
		drop := n.Service.Holder.Runs.Claim("during", "h")
		n.Must(&fsm.Acquire{Key: "during", SessionId: id, Holder: "h"})
		time.Sleep(2 * time.Second)
		c.Depose(c.Nodes[0])
		<-n.Session(id).Ending().Done()
		drop()
		time.Sleep(2500 * time.Millisecond)
		c.Elect(0)
		time.Sleep(5 * time.Second)

		c.Mu.Lock()
		defer c.Mu.Unlock()
		lost := map[string]bool{}
		for _, entry := range c.Log {
			batch, err := fsm.DecodeBatch(entry.Data)
			if err != nil {
				t.Fatal(err)
			}
			for _, proposal := range batch.Proposals {
				for _, command := range proposal.Commands {
					if release := command.GetRelease(); release != nil {
						lost[release.Key] = release.SessionLost
					}
				}
			}
		}
		if want := map[string]bool{"before": false, "during": true}; !maps.Equal(lost, want) {
			t.Errorf("the releases have session_lost %v, want %v", lost, want)
		}
	})
}

// A claim or a run keeps a grant, and so does a claim made within the second.
func TestRunRegistry_ClaimsKeepGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		dropA := n.Service.Holder.Runs.Claim("a", "h")
		n.Must(&fsm.Acquire{Key: "a", SessionId: id, Holder: "h"})
		n.Must(&fsm.Acquire{Key: "late", SessionId: id, Holder: "h"})
		time.Sleep(900 * time.Millisecond)
		defer n.Service.Holder.Runs.Claim("late", "h")()
		time.Sleep(time.Minute)
		fakecluster.MustLease(t, n, "a")
		fakecluster.MustLease(t, n, "late")
		run, err := n.Begin(t.Context(), "a", fakecluster.MustLease(t, n, "a").Token)
		if err != nil {
			t.Fatal(err)
		}
		dropA()
		time.Sleep(time.Minute)
		fakecluster.MustLease(t, n, "a") // the run keeps it
		run.Returned()
		time.Sleep(1500 * time.Millisecond)
		if l, ok := n.Machine.View().Lease("a"); ok {
			t.Errorf("%+v outlived its run and its claim", l)
		}
	})
}

// The claim of another holder of the key does not keep a grant.
func TestRunRegistry_ClaimNamesTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		id := n.OpenSession()
		defer n.Service.Holder.Runs.Claim("k", "other")()
		n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "gone"})
		n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "other", Wait: true})
		if took, ok := fakecluster.Eventually(time.Minute, func() bool { return fakecluster.MustLease(t, n, "k").Holder == "other" }); !ok || took > 1100*time.Millisecond {
			t.Errorf("passed on to the holder that waits after %v, want 1s", took)
		}
	})
}

// A key has one slot in the process: a second run waits for the first to return.
func TestRunRegistry_OneRunPerKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 1)
		n := c.Nodes[0]
		n.OpenSession()
		s := n.Service.Holder.Runs
		first, err := n.Begin(t.Context(), "k", 1)
		if err != nil {
			t.Fatal(err)
		}
		other, err := n.Begin(t.Context(), "other", 2)
		if err != nil {
			t.Errorf("another key: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := n.Begin(ctx, "k", 3); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a second run of the key: %v, want it to wait", err)
		}
		began := make(chan *lease.Run, 1)
		go func() {
			run, err := n.Begin(t.Context(), "k", 4)
			if err != nil {
				t.Error(err)
			}
			began <- run
		}()
		synctest.Wait()
		time.Sleep(time.Second)
		first.Stopping()
		time.Sleep(5 * time.Second)
		first.Stuck("main.work\n\tmain.go:7")
		time.Sleep(time.Second)
		want := lease.RunStatus{ID: 1, Key: "k", Token: 1, Age: 8 * time.Second, StoppingFor: 6 * time.Second, StuckFor: time.Second, Stack: "main.work\n\tmain.go:7"}
		if got := s.List()[0]; got != want {
			t.Errorf("run %+v\nwant %+v", got, want)
		}
		if syncutil.IsClosed(s.Idle()) {
			t.Error("idle while runs are outstanding")
		}
		first.Returned()
		first.Returned() // twice does no harm
		second := <-began
		if s.List()[1].ID == want.ID {
			t.Error("runs share an ID")
		}
		second.Returned()
		other.Returned()
		if !syncutil.IsClosed(s.Idle()) || len(s.List()) != 0 {
			t.Errorf("not idle: %+v", s.List())
		}
	})
}

// A thousand claims and runs leave nothing behind.
func TestRunRegistry_NoLeaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 1)
		n := c.Nodes[0]
		id := n.OpenSession()
		s := n.Service.Holder.Runs
		for range 1000 {
			drop := s.Claim("k", "h")
			token := n.Must(&fsm.Acquire{Key: "k", SessionId: id, Holder: "h"}).Token
			run, err := n.Begin(t.Context(), "k", token)
			if err != nil {
				t.Fatal(err)
			}
			run.Returned()
			n.Must(&fsm.Release{Key: "k", Token: token, SessionId: id})
			drop()
			drop()
		}
		synctest.Wait()
		if claims, taken, unclaimed := s.Sizes(); claims+taken+unclaimed != 0 {
			t.Errorf("left: %d claims, %d runs, %d unclaimed grants", claims, taken, unclaimed)
		}
	})
}

// Unclaimed grants are released one at a time. Those that are claimed meanwhile are kept, and
// work that finds its grant in the replica after Begin does not lose it.
func TestRunRegistry_LateClaims(t *testing.T) {
	for late := 990 * time.Millisecond; late < 1200*time.Millisecond; late += 7 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			c := fakecluster.New(t, 3)
			n := c.Nodes[1]
			id := n.OpenSession()
			tokens := map[string]uint64{}
			for i := range 20 {
				key := strconv.Itoa(i)
				tokens[key] = n.Must(&fsm.Acquire{Key: key, SessionId: id, Holder: "h"}).Token
			}
			c.Mu.Lock()
			c.Delay = 10 * time.Millisecond
			c.Mu.Unlock()
			time.Sleep(late)

			var started atomic.Int32
			var wg sync.WaitGroup
			for key, token := range tokens {
				wg.Go(func() {
					defer n.Service.Holder.Runs.Claim(key, "h")()
					if _, err := n.Begin(t.Context(), key, token); err != nil {
						t.Error(err)
					}
					if _, held := n.Machine.View().Lease(key); !held {
						return
					}
					started.Add(1)
					time.Sleep(3 * time.Second)
					if _, held := n.Machine.View().Lease(key); !held {
						t.Errorf("claimed after %v: key %s was released under its run", late, key)
					}
				})
			}
			wg.Wait()
			if started.Load() < 10 { // a release takes 20ms
				t.Errorf("claimed after %v: %d of 20 runs started, want at least 10", late, started.Load())
			}
		})
	}
}

// A release that has timed out may still be applied, so no run begins under its grant.
func TestRunRegistry_UncertainRelease(t *testing.T) {
	// setup returns a node that has not learned that its release was committed, and the result of
	// a Begin under that grant.
	setup := func(t *testing.T) (*fakecluster.Node, <-chan error) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: n.OpenSession(), Holder: "h"}).Token
		n.SetLag(true)
		time.Sleep(2500 * time.Millisecond)
		if _, held := c.Nodes[0].Machine.View().Lease("k"); held {
			t.Fatal("the leader has not applied the release")
		}
		t.Cleanup(n.Service.Holder.Runs.Claim("k", "h"))
		began := make(chan error, 1)
		go func() {
			_, err := n.Begin(t.Context(), "k", token)
			began <- err
		}()
		time.Sleep(time.Second)
		if len(began) > 0 {
			t.Fatalf("Begin returned %v while the replica still shows the released grant", <-began)
		}
		if _, err := n.Begin(fakecluster.TimeoutIn(t, time.Millisecond), "other", token+1); err != nil {
			t.Errorf("Begin under another grant: %v", err)
		}
		return n, began
	}
	t.Run("the replica catches up", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n, began := setup(t)
			n.SetLag(false)
			err := <-began
			if _, held := n.Machine.View().Lease("k"); held || err != nil {
				t.Errorf("after Begin: held %v, error %v; want neither", held, err)
			}
		})
	})
	t.Run("the node stops", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n, began := setup(t)
			n.Halt()
			if err := <-began; fsm.CodeOf(err) != fsm.CodeClosing {
				t.Errorf("Begin: %v, want closing", err)
			}
		})
	})
}
