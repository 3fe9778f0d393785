package miwtest_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/miwtest"
)

// Each test in this file breaks one rule and checks the message.

// ignoresContext ignores its context for seventy seconds.
func ignoresContext(context.Context, *coord.Lease) error {
	time.Sleep(70 * time.Second)
	return nil
}

// wantViolation checks that exactly one violation of the kind occurred, and that its text
// contains all the words.
func wantViolation(t *testing.T, c *miwtest.Cluster, kind miwtest.Kind, words ...string) {
	t.Helper()
	var texts []string
	for _, v := range c.Violations() {
		if v.Kind == kind {
			texts = append(texts, v.String())
		}
	}
	if len(texts) != 1 {
		t.Errorf("%d violations of kind %q, want 1:\n%s", len(texts), kind, strings.Join(texts, "\n"))
		return
	}
	for _, w := range words {
		if !strings.Contains(texts[0], w) {
			t.Errorf("%q is not in the text: %s", w, texts[0])
		}
	}
}

// A run that does not return after a drain is reported with its stack.
func TestViolation_RunIgnoresDrain(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck)
		c.Deploy(runner("k", ignoresContext))
		owner := c.WaitOwner("k")
		c.Drain(owner)
		c.WaitIdle(owner)
		wantViolation(t, c, miwtest.Stuck, `the run of "k" on node`, "has not returned 35s after it was asked to stop", "miwtest_test.ignoresContext")
	})
}

// A run that ignores the loss of its lease makes its process exit and restart, and nothing
// overlaps.
func TestViolation_RunIgnoresLeaseLoss(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck)
		c.Deploy(runner("k", ignoresContext))
		owner := c.WaitOwner("k")
		n := c.Node(owner)
		c.Expire(owner)
		c.WaitOwner("k")
		c.WaitReady(owner)
		if c.Node(owner) == n {
			t.Error("the process goes on")
		}
		wantViolation(t, c, miwtest.Stuck, "has not returned 1s after it was asked to stop", "miwtest_test.ignoresContext")
	})
}

// Under coord.PolicyReport, a stuck run overlaps its successor.
func TestViolation_OverlapUnderPolicyReport(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck, miwtest.Overlap)
		c.Deploy(runner("k", ignoresContext, func(cfg *coord.RunnerConfig) { cfg.Stuck.WhenLost = coord.PolicyReport }))
		owner := c.WaitOwner("k")
		c.Expire(owner)
		c.Until(time.Minute, "a second run", func() bool { return len(c.Runs("k")) == 2 })
		wantViolation(t, c, miwtest.Overlap, `run of "k" on node`, "overlaps the one on node")
	})
}

// An operation that outlives its run is overdue and overlaps the next one.
func TestViolation_WorkOutlivesRun(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Overdue, miwtest.Overlap)
		obs := c.Observe("ledger")
		c.Deploy(runner("k", func(ctx context.Context, l *coord.Lease) error {
			done := obs.Begin(l)
			go func() {
				<-ctx.Done()
				time.Sleep(10 * time.Second) // flushing
				done()
			}()
			<-ctx.Done()
			return nil
		}, func(cfg *coord.RunnerConfig) { cfg.Drain.Timeout = time.Second }))
		owner := c.WaitOwner("k")
		c.Expire(owner)
		obs.WaitCount(2)
		wantViolation(t, c, miwtest.Overdue, `operation of "ledger" on node`, "must stop within the stop budget once Lease.Context is done")
		wantViolation(t, c, miwtest.Overlap, `operation of "ledger" on node`)
	})
}

// The message for an operation under a lost lease names the checks to make.
func TestViolation_WorkUnderLostLease(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stale)
		obs := c.Observe("k")
		l, err := coord.Acquire(t.Context(), c.Node(0), "k")
		if err != nil {
			t.Fatal(err)
		}
		context.AfterFunc(l.Context(), func() { _ = l.Release(context.Background()) })
		obs.Begin(l)()
		c.Expire(0)
		obs.Begin(l)()
		wantViolation(t, c, miwtest.Stale, `operation of "k" on node 0`, "its lease is lost", "check Lease.Valid before each operation, call Lease.Confirm where you need certainty, and pass Lease.Token with every write")
		if obs.Count() != 1 {
			t.Errorf("%d works, want 1", obs.Count())
		}
	})
}

// An operation that ignores a pause is reported after the pause. One that begins during the
// pause is not counted.
func TestViolation_WorkAfterPause(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stale, miwtest.Overdue)
		obs := c.Observe("k")
		l, err := coord.Acquire(t.Context(), c.Node(0), "k")
		if err != nil {
			t.Fatal(err)
		}
		c.Pause(0)
		time.Sleep(15 * time.Second)
		done := obs.Begin(l)
		c.Resume(0)
		obs.Begin(l)()
		wantViolation(t, c, miwtest.Stale, "its lease was lost while the process was paused")
		time.Sleep(4 * time.Second) // after the kill timeout, the lease would be stuck too
		done()
		wantViolation(t, c, miwtest.Overdue, `operation of "k" on node 0`)
		_ = l.Release(t.Context())
	})
}

// Concurrent operations under one lease are not an overlap.
func TestObserver_Parallel(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		obs := c.Observe("k")
		c.Deploy(runner("k", func(ctx context.Context, l *coord.Lease) error {
			var wg sync.WaitGroup
			for range 4 {
				wg.Go(func() {
					defer obs.Begin(l)()
					<-l.Draining()
				})
			}
			wg.Wait()
			return nil
		}))
		obs.WaitCount(4)
		c.Stop(c.Owner("k"))
		obs.WaitCount(8)
	})
}
