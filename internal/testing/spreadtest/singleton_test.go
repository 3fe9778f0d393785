package spreadtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// readyService returns replicas that have been up for a while and declare nothing yet.
func readyService(t *testing.T, replicas int) *service {
	s := newService(t, mix{Replicas: replicas}, 1)
	s.startAll()
	for i := range replicas {
		s.WaitReady(i)
	}
	time.Sleep(5 * time.Second)
	return s
}

// Ensures that failing replicas, which have the least work, do not pass a key among themselves.
func TestFailingReplicas(t *testing.T) {
	testenv.SkipSlow(t)
	for failing := 2; failing <= 4; failing++ {
		t.Run(fmt.Sprint(failing), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := readyService(t, failing+1)
				defer s.close()
				for k := range 5 {
					s.run(0, fmt.Sprint("busy", k), s.work)
				}
				time.Sleep(time.Second)
				var failures, healthy atomic.Int64
				for i := 1; i <= failing; i++ {
					s.run(i, "k", func(context.Context, *coord.Lease) error {
						time.Sleep(time.Minute) // longer than the backoff of the others
						failures.Add(1)
						return errors.New("broken")
					})
				}
				time.Sleep(time.Second)
				s.run(0, "k", func(ctx context.Context, l *coord.Lease) error {
					healthy.Add(1)
					return s.work(ctx, l)
				})
				s.Until(10*time.Minute, "the healthy replica runs it", func() bool { return healthy.Load() == 1 })
				if n := failures.Load(); n != int64(failing) {
					t.Errorf("it failed %d times first, want once on each failing replica", n)
				}
			})
		})
	}
}

// Ensures that singletons that only one replica declares start within half a second, and at once in
// a cluster of one or with a standby.
func TestWaitForReplicas(t *testing.T) {
	standby := func(c *coord.RunnerConfig) { c.Prepare = func(context.Context) error { return nil } }
	cases := []struct {
		name     string
		replicas int
		option   func(*coord.RunnerConfig)
		limit    time.Duration
	}{
		{"three replicas", 3, func(*coord.RunnerConfig) {}, 500 * time.Millisecond},
		{"one replica", 1, func(*coord.RunnerConfig) {}, 50 * time.Millisecond},
		{"Prepare", 3, standby, 50 * time.Millisecond},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := readyService(t, c.replicas)
				defer s.close()
				for k := range 10 {
					s.run(0, fmt.Sprint("s", k), s.work, c.option)
				}
				time.Sleep(c.limit)
				if n := s.runs.Load(); n != 10 {
					t.Errorf("%d of 10 run after %v", n, c.limit)
				}
			})
		})
	}
}

// Ensures that a waiter that has lost its session asks again as soon as a former holder would. After
// a lost quorum, that holder would otherwise take all its keys back.
func TestWaiterLosesItsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := readyService(t, 3)
		defer s.close()
		for i := range 2 {
			s.run(i, "k", s.work)
			time.Sleep(time.Second)
		}
		n := s.Node(0)
		lost, _ := n.View().NodeSession(s.Node(1).ID())
		if _, err := n.Submit(t.Context(), &fsm.CloseSession{SessionId: lost.ID, Reason: fsm.CloseClosed}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
		if waiters := slices.Collect(n.View().Waiters("k")); len(waiters) != 1 || waiters[0].SessionID == lost.ID {
			t.Errorf("the waiters are %v, want one with a new session", waiters)
		}
	})
}
