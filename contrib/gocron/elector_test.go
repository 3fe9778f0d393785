package miwgocron_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"

	miwgocron "github.com/miwnode/miwnode/contrib/gocron"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/miwtest"
)

// deployElector makes node 0, whose clock is ahead of the others, the leader.
func deployElector(c *miwtest.Cluster, jobTakes time.Duration) *runs {
	r := &runs{c: c}
	time.Sleep(time.Second) // the bubble starts at a due time
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		elector, err := miwgocron.NewElector(n, "cron")
		if err != nil {
			return err
		}
		n.Go(elector.Run)
		return schedule(ctx, n, gocron.WithDistributedElector(elector), elector.Task(r.job(n, jobTakes)))
	})
	c.Until(time.Minute, "two waiters", func() bool { return c.Node(0).View().WaiterCount("cron") == 2 })
	c.Move("cron", 0)
	c.WaitOwner("cron", 0)
	return r
}

func TestElector_DrainAndUndrain(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployElector(c, time.Millisecond)
		sleepUntil(10 * time.Millisecond)
		c.Drain(0) // before the others' clocks reach the due time
		if got := r.next().node; got == 0 {
			t.Error("the drained node ran the job")
		}
		c.Undrain(0)
		c.Drain(1)
		c.Drain(2)
		if got := r.next().node; got != 0 {
			t.Errorf("ran on node %d, want the undrained node 0", got)
		}
		r.check(t, 0)
	})
}

func TestElector_HandoverWaitsForJob(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployElector(c, interval+interval/2)
		r.next()
		c.Drain(0)
		if second := r.next(); second.node == 0 {
			t.Error("the draining node started another run")
		}
		if cause := r.all()[0].cause; cause != nil {
			t.Errorf("the first run was cancelled: %v", cause)
		}
		r.check(t, 1) // due while the first run continued
	})
}

func TestElector_Failover(t *testing.T) {
	for name, fault := range map[string]func(*miwtest.Cluster, int){
		"crash": (*miwtest.Cluster).Crash, "partition": (*miwtest.Cluster).Isolate, "stop": (*miwtest.Cluster).Stop,
	} {
		t.Run(name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				r := deployElector(c, time.Millisecond)
				first := r.next()
				time.Sleep(time.Second)
				fault(c, 0)
				if second := r.next(); second.node == 0 || second.token <= first.token {
					t.Errorf("%+v follows %+v", second, first)
				}
				c.Calm()
				r.next()
				r.check(t, 1)
			})
		})
	}
}

func TestElector_LostLeaseCancelsJob(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		r := deployElector(c, time.Hour)
		r.next()
		c.Isolate(0)
		r.next()
		if cause := r.all()[0].cause; !errors.Is(cause, coord.ErrLost) {
			t.Errorf("the first run ended with %v, want ErrLost", cause)
		}
	})
}

func TestElector_Errors(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		if _, err := miwgocron.NewElector(c.Node(0), ""); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("empty key: %v", err)
		}
		elector, err := miwgocron.NewElector(c.Node(0), "cron")
		if err != nil {
			t.Fatal(err)
		}
		if err := elector.IsLeader(t.Context()); !errors.Is(err, miwgocron.ErrNotLeader) {
			t.Errorf("IsLeader before Run: %v", err)
		}
	}, func(c *miwtest.Config) { c.Nodes = 1 })
}
