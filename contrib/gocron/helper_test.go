package miwgocron_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/jonboulle/clockwork"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/miwtest"
)

// The test job is due every interval, and the clock of node i is behind by i times skew.
const (
	interval = 10 * time.Second
	skew     = 300 * time.Millisecond
)

type slowClock struct {
	clockwork.Clock
	behind time.Duration
}

func (c slowClock) Now() time.Time                  { return c.Clock.Now().Add(-c.behind) }
func (c slowClock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }
func (c slowClock) Until(t time.Time) time.Duration { return t.Sub(c.Now()) }

// schedule runs a gocron scheduler with one job, named "report", until ctx is done.
func schedule(ctx context.Context, n *miwtest.Node, distributed gocron.SchedulerOption, task gocron.Task, options ...gocron.JobOption) error {
	clock := slowClock{clockwork.NewRealClock(), time.Duration(n.Index()) * skew}
	s, err := gocron.NewScheduler(distributed, gocron.WithClock(clock), gocron.WithLocation(time.UTC))
	if err != nil {
		return err
	}
	if _, err := s.NewJob(gocron.CronJob("*/10 * * * * *", true), task, append(options, gocron.WithName("report"))...); err != nil {
		return err
	}
	s.Start()
	<-ctx.Done()
	return s.Shutdown()
}

type run struct {
	due   time.Time
	node  int
	token uint64
	cause error // of the context, when the job returned
}

// runs records the runs of the test job.
type runs struct {
	c    *miwtest.Cluster
	mu   sync.Mutex
	list []run
}

// job returns a job that takes d unless it is cancelled.
func (r *runs) job(n *miwtest.Node, d time.Duration) coord.Func {
	return func(ctx context.Context, l *coord.Lease) error {
		defer r.c.Observe("report").Begin(l)()
		r.mu.Lock()
		i := len(r.list)
		r.list = append(r.list, run{due: time.Now().Truncate(interval), node: n.Index(), token: l.Token()})
		r.mu.Unlock()
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.list[i].cause = context.Cause(ctx)
		return nil
	}
}

func (r *runs) all() []run {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.list)
}

// next waits for another run to start, and returns it.
func (r *runs) next() run {
	n := len(r.all())
	r.c.Until(2*time.Minute, "another run", func() bool { return len(r.all()) > n })
	return r.all()[n]
}

// check fails the test if a due time ran twice, or if more than maxMissed did not run.
func (r *runs) check(t *testing.T, maxMissed int) {
	t.Helper()
	all, missed := r.all(), 0
	for i := 1; i < len(all); i++ {
		a, b := all[i-1], all[i]
		if a.due.Equal(b.due) {
			t.Errorf("the run due at %v started on node %d and on node %d", a.due, a.node, b.node)
			continue
		}
		missed += int(b.due.Sub(a.due)/interval) - 1
	}
	if missed > maxMissed {
		t.Errorf("%d due times did not run, want at most %d: %v", missed, maxMissed, all)
	}
}

// sleepUntil sleeps until offset after the next due time, by the clock of node 0.
func sleepUntil(offset time.Duration) {
	time.Sleep(time.Until(time.Now().Truncate(interval).Add(interval + offset)))
}
