package miwgocron_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"

	miwgocron "github.com/miwnode/miwnode/contrib/gocron"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/miwtest"
)

func deployLocker(c *miwtest.Cluster, minHold, jobTakes time.Duration) *runs {
	r := &runs{c: c}
	time.Sleep(time.Second) // the bubble starts at a due time
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		locker, err := miwgocron.NewLocker(n, minHold)
		if err != nil {
			return err
		}
		return schedule(ctx, n, gocron.WithDistributedLocker(locker), locker.Task("report", r.job(n, jobTakes)))
	})
	return r
}

func TestLocker_ShortJobRunsOnce(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployLocker(c, interval/2, time.Millisecond)
		first := r.next()
		c.StepDown() // during the hold
		if second := r.next(); second.token <= first.token {
			t.Errorf("token %d follows %d", second.token, first.token)
		}
		c.Crash(r.next().node) // before the others' clocks reach the due time
		r.next()
		c.Calm()
		c.Drain(0)
		if got := r.next().node; got != 1 {
			t.Errorf("ran on node %d while node 0 drained, want 1", got)
		}
		c.Undrain(0)
		if got := r.next().node; got != 0 {
			t.Errorf("ran on node %d after the undrain, want 0", got)
		}
		r.check(t, 0)
	})
}

// The control for TestLocker_ShortJobRunsOnce.
func TestLocker_HoldShorterThanSkew(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployLocker(c, skew/2, time.Millisecond)
		sleepUntil(interval / 2)
		if got := len(r.all()); got != 3 {
			t.Errorf("%d runs, want one on each node", got)
		}
	})
}

// A replica that was cut off at the due time must not get the lock when it returns.
func TestLocker_NoLateRunAfterPartition(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployLocker(c, 2*time.Second, time.Millisecond)
		r.next()
		follower := (c.Leader() + 1) % 3
		sleepUntil(-100 * time.Millisecond)
		c.Isolate(follower)
		time.Sleep(3 * time.Second)
		c.Rejoin(follower)
		sleepUntil(interval / 2)
		if got := len(r.all()); got != 3 {
			t.Errorf("%d runs for 3 due times", got)
		}
		r.check(t, 0)
	})
}

func TestLocker_LostLeaseCancelsJob(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployLocker(c, interval/2, time.Hour)
		first := r.next()
		sleepUntil(interval / 2)
		if got := len(r.all()); got != 1 {
			t.Fatalf("%d runs while the first continues", got)
		}
		c.Isolate(first.node)
		if second := r.next(); second.node == first.node || second.token <= first.token {
			t.Errorf("%+v follows %+v", second, first)
		}
		if cause := r.all()[0].cause; !errors.Is(cause, coord.ErrLost) {
			t.Errorf("the first run ended with %v, want ErrLost", cause)
		}
	})
}

func TestLocker_Errors(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		n := c.Node(0)
		for _, hold := range []time.Duration{0, -time.Second, fsm.MaxMinHold + 1} {
			if _, err := miwgocron.NewLocker(n, hold); !errors.Is(err, fsm.ErrInvalidArgument) {
				t.Errorf("minimum hold %v: %v", hold, err)
			}
		}
		if _, err := miwgocron.NewLocker(nil, time.Second); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("nil cluster: %v", err)
		}
		locker, err := miwgocron.NewLocker(n, interval/2)
		if err != nil {
			t.Fatal(err)
		}
		r, failed := &runs{c: c}, make(chan error, 1)
		n.Go(func(ctx context.Context) error {
			return schedule(ctx, n, gocron.WithDistributedLocker(locker), locker.Task("misspelled", r.job(n, 0)),
				gocron.WithEventListeners(gocron.AfterJobRunsWithError(func(_ uuid.UUID, _ string, err error) { failed <- err })))
		})
		if err := <-failed; !strings.Contains(err.Error(), `gocron.WithName("misspelled")`) || len(r.all()) > 0 {
			t.Errorf("a task with another name: %v after %d runs", err, len(r.all()))
		}
		if _, err := locker.Lock(t.Context(), "report"); !errors.Is(err, fsm.ErrLeaseHeld) {
			t.Errorf("Lock during the hold: %v", err)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}

func TestLocker_Chaos(t *testing.T) {
	for seed := range uint64(3) {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			r := deployLocker(c, interval/2, time.Millisecond)
			c.Chaos(2 * time.Minute)
			c.Calm()
			r.next()
			r.check(t, math.MaxInt)
		}, func(c *miwtest.Config) { c.Seed = seed + 1 })
	}
}
