package apptest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// The tests in this file sleep in a bubble.

func mustAcquire(t *testing.T, app *miwnode.App, key string) *miwnode.Lease {
	t.Helper()
	l, err := app.Acquire(t.Context(), key, miwnode.WaitAtMost(20*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// lockOnce acquires key and releases it.
func lockOnce(app *miwnode.App, key string, hold time.Duration, options ...miwnode.AcquireOption) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	l, err := app.Acquire(ctx, key, options...)
	if err != nil {
		return err
	}
	select {
	case <-time.After(hold):
	case <-l.Context().Done():
	}
	return errors.Join(context.Cause(l.Context()), l.Release(ctx))
}

func cordon(c *miwtest.Cluster) {
	_, _ = c.Node(0).Submit(context.Background(), &fsm.MarkInstance{InstanceId: c.Node(0).InstanceID(), Mark: fsm.MarkCordon})
}

// Ensures that in every state a replica serves both new and waiting callers, or is not ready.
func TestAcquire_InEveryState(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	type cluster = *miwtest.Cluster
	for _, s := range []struct {
		name  string
		enter func(c cluster)
		want  error
	}{
		{"ready", func(cluster) {}, nil},
		{"pending once", func(cluster) {}, nil},
		{"cordoned", cordon, nil},
		{"drained", func(c cluster) { c.Drain(0) }, nil},
		{"undrained", func(c cluster) { c.Drain(0); time.Sleep(time.Second); c.Undrain(0) }, nil},
		{"session expired", func(c cluster) { c.Expire(0) }, nil},
		{"drained and sessions lost", func(c cluster) { c.Drain(0); c.Isolate(0); time.Sleep(15 * time.Second); c.Rejoin(0) }, nil},
		{"stopping", func(c cluster) { go c.Stop(0) }, nil},
		{"drained and stopping", func(c cluster) { c.Drain(0); go c.Stop(0) }, nil},
		{"leaving", func(c cluster) { go c.Node(0).Leave(context.Background()) }, nil},
		{"no quorum", func(c cluster) { c.Isolate(0) }, miwnode.ErrNoQuorum},
		{"stopped", func(c cluster) { c.Stop(0) }, miwnode.ErrClosing},
	} {
		t.Run(s.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				app, other := c.Node(0).App(), c.Node(1).App()
				if s.name == "pending once" {
					app.Once("migrate", func(_ context.Context, l *miwnode.Lease) error { <-l.Draining(); return errors.New("stopped") })
				}
				c.Node(1).Go(other.Run)
				held := mustAcquire(t, other, "held")
				waiter := make(chan error, 1)
				go func() { waiter <- lockOnce(app, "held", time.Second) }()
				time.Sleep(time.Second) // the call precedes Run
				c.Node(0).Go(app.Run)
				time.Sleep(time.Second)
				s.enter(c)
				time.Sleep(3 * time.Second)

				for _, option := range []miwnode.AcquireOption{miwnode.Try(), miwnode.Limit(1), miwnode.Limit(2)} {
					if err := lockOnce(app, "free", time.Second, option); !errors.Is(err, s.want) {
						t.Errorf("on a free key: %v, want %v", err, s.want)
					}
				}
				if s.want != nil {
					if app.Node().ReadyErr() == nil {
						t.Error("the replica is ready, but serves no locks")
					}
				} else if err := lockOnce(app, "held", 0, miwnode.Try()); !errors.Is(err, miwnode.ErrHeld) {
					t.Errorf("on a held key: %v", err)
				}
				if err := held.Release(t.Context()); err != nil {
					t.Error(err)
				}
				if err := <-waiter; !errors.Is(err, s.want) {
					t.Errorf("the caller that was waiting: %v, want %v", err, s.want)
				}
				c.Stop(0)
			})
		})
	}
}

// A lost session is replaced only after its runs have returned, which must not block other locks.
func TestAcquire_BesideASlowHolderOfALostSession(t *testing.T) {
	t.Parallel()
	t.Run("own session", func(t *testing.T) { testSlowHolder(t, func(*miwtest.Cluster) {}) })
	t.Run("lock session", func(t *testing.T) { testSlowHolder(t, cordon) })
}

func testSlowHolder(t *testing.T, prepare func(*miwtest.Cluster)) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Expect(miwtest.Stuck)
		app := startApps(c)[0]
		prepare(c)
		slow := mustAcquire(t, app, "slow")
		defer slow.Release(t.Context())
		c.Isolate(1)
		c.Isolate(2)
		time.Sleep(12 * time.Second)
		c.Rejoin(1)
		c.Rejoin(2)
		if err := lockOnce(app, "free", time.Second); err != nil || slow.Valid() {
			t.Errorf("got %v; the old lease is valid: %v", err, slow.Valid())
		}
	})
}

func TestAcquire_LockOfACordonedReplicaIsAnOrdinaryLease(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		apps := startApps(c)
		cordon(c)
		l := mustAcquire(t, apps[0], "k")
		time.Sleep(time.Minute)
		if o, err := apps[1].Owner(t.Context(), "k"); err != nil || o.NodeID != c.Node(0).ID() || !l.Valid() {
			t.Errorf("owner %+v, error %v, valid %v", o, err, l.Valid())
		}
		// A grant whose response was lost has no claim.
		record, _ := c.Node(0).View().Lease("k")
		if res, err := c.Node(0).Submit(t.Context(), &fsm.Acquire{Key: "unclaimed", SessionId: record.SessionID, Holder: "h"}); err != nil || res.Token == 0 {
			t.Fatal(res, err)
		}
		if err := lockOnce(apps[1], "unclaimed", 0, miwnode.WaitAtMost(2*time.Second)); err != nil {
			t.Error(err)
		}
		context.AfterFunc(l.Context(), func() { _ = l.Release(t.Context()) })
		c.Isolate(0)
		defer mustAcquire(t, apps[1], "k").Release(t.Context())
		if cause := context.Cause(l.Context()); !errors.Is(cause, miwnode.ErrLost) {
			t.Errorf("at the next grant, the old lease's context had the cause %v", cause)
		}
	})
}

func TestAcquire_OverlappingLocksDoNotProlongAShutdown(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app, limit := startApps(c)[0], c.Node(0).Holder().Timing.DrainTimeout
		deadline := time.Now().Add(4*time.Second + limit)
		var callers sync.WaitGroup
		for i := range 4 {
			callers.Go(func() {
				for {
					err := lockOnce(app, fmt.Sprint("k", i%3), 9*time.Second)
					if err != nil && time.Until(deadline) > limit/2 {
						t.Errorf("%v before the drain timeout: %v", time.Until(deadline), err)
						return
					}
					if errors.Is(err, miwnode.ErrClosing) {
						if app.Node().ReadyErr() == nil || app.ServingErr() == nil {
							t.Error("the replica is ready, but serves no locks")
						}
						return
					}
				}
			})
			time.Sleep(time.Second)
		}
		c.Stop(0)
		if late := time.Since(deadline); late > 2*time.Second {
			t.Errorf("stopped %v after the drain timeout", late)
		}
		callers.Wait()
		for s := range c.Node(1).View().Sessions() {
			if s.NodeID == app.Node().ID() {
				t.Errorf("a session was left open: %+v", s.Identity)
			}
		}
	})
}

func TestAcquire_ShutdownUnderSteadyTrafficCancelsNoHolder(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := startApps(c)[0]
		var callers sync.WaitGroup
		defer callers.Wait()
		for i := range 2 {
			callers.Go(func() {
				var err error
				for err == nil {
					err = lockOnce(app, fmt.Sprint("k", i), 4*time.Second)
				}
				if !errors.Is(err, miwnode.ErrClosing) {
					t.Error(err)
				}
			})
			time.Sleep(time.Second)
		}
		callers.Go(func() { c.Stop(0) })
		time.Sleep(time.Second)
		if app.Node().ReadyErr() == nil || app.ServingErr() == nil {
			t.Error("a stopping replica asks for more traffic")
		}
	})
}

// Ensures that a drain moves the work of a loop that holds its key until it is told to stop.
func TestAcquire_RefusesAKeyThatWasGivenUpForTheDrain(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := startApps(c)[0]
		var grants atomic.Int32
		var loops sync.WaitGroup
		loop := func(key string, limit int, told func(*miwnode.Lease) <-chan struct{}, want error) {
			loops.Go(func() {
				for range 2 {
					l, err := app.Acquire(t.Context(), key, miwnode.Limit(limit), miwnode.RequestLock(true))
					if err != nil {
						if !errors.Is(err, want) {
							t.Errorf("%s: %v, want %v", key, err, want)
						}
						return
					}
					grants.Add(1)
					<-told(l)
					_ = l.Release(t.Context())
				}
			})
			time.Sleep(time.Second)
		}
		loop("a", 1, (*miwnode.Lease).Draining, miwnode.ErrDraining)
		loop("slots", 2, (*miwnode.Lease).Draining, miwnode.ErrDraining)
		loop("b", 1, func(l *miwnode.Lease) <-chan struct{} { return l.Context().Done() }, miwnode.ErrDraining)
		c.Drain(0)
		loops.Wait()
		c.Undrain(0)
		c.Drain(0)
		if err := lockOnce(app, "b", 0); err != nil {
			t.Errorf("in the next drain: %v", err)
		}
		c.Undrain(0)
		loops.Go(func() { _ = lockOnce(app, "request", 5*time.Second) })
		loop("a", 1, (*miwnode.Lease).Draining, miwnode.ErrClosing)
		c.Stop(0)
		loops.Wait()
		if n := grants.Load(); n != 4 {
			t.Errorf("%d grants, want one for each of 4 loops", n)
		}
	})
}

func TestAcquire_IdleLockSessionIsClosedAfterAnUndrain(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := startApps(c)[0]
		for range 20 { // the end of the session must not overtake the result of the release
			c.Drain(0)
			l := mustAcquire(t, app, "k")
			record, _ := c.Node(0).View().Lease("k")
			c.Undrain(0)
			time.Sleep(20 * time.Second)
			if err := errors.Join(context.Cause(l.Context()), l.Release(t.Context())); err != nil {
				t.Error(err)
			}
			time.Sleep(5 * time.Second)
			if _, open := c.Node(0).View().Session(record.SessionID); open {
				t.Error("the session is still open")
			}
		}
	})
}

func TestAcquire_DrainedReplicaGrantsOnlyRequestLocks(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := startApps(c)[0]
		c.Drain(0)
		check := func(ctx context.Context, name string, want error, options ...miwnode.AcquireOption) {
			for _, override := range []struct {
				name    string
				options []miwnode.AcquireOption
				want    error
			}{
				{"no override", nil, want},
				{"RequestLock(true)", []miwnode.AcquireOption{miwnode.RequestLock(true)}, nil},
				{"RequestLock(false)", []miwnode.AcquireOption{miwnode.RequestLock(false)}, miwnode.ErrDraining},
			} {
				l, err := app.Acquire(ctx, "k", append(override.options, options...)...)
				if err == nil {
					err = l.Release(ctx)
				}
				if !errors.Is(err, override.want) {
					t.Errorf("%s, %s: %v, want %v", name, override.name, err, override.want)
				}
			}
		}
		check(t.Context(), "plain", miwnode.ErrDraining)
		check(t.Context(), "Try", miwnode.ErrDraining, miwnode.Try())
		check(t.Context(), "Limit", miwnode.ErrDraining, miwnode.Limit(2))
		check(t.Context(), "WaitAtMost", nil, miwnode.WaitAtMost(time.Hour))
		check(t.Context(), "coord.WaitAtMost", nil, coord.WaitAtMost(time.Hour))
		limited, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		check(limited, "deadline", nil)
		c.Node(0).Serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			check(r.Context(), "request", nil)
			check(context.WithoutCancel(r.Context()), "request without cancellation", nil, miwnode.Try())
		}))
		if status, _, err := send(c, 0, "GET", "/", ""); status != http.StatusOK {
			t.Error(status, err)
		}
		if _, err := coord.Acquire(limited, app.Node(), "k", miwnode.RequestLock(true)); !errors.Is(err, fsm.ErrInvalidArgument) {
			t.Errorf("coord.Acquire with RequestLock: %v", err)
		}
	})
}

func TestAcquire_BackgroundJobStopsWaiting(t *testing.T) {
	t.Parallel()
	for want, enter := range map[error]func(*miwtest.Cluster){
		miwnode.ErrDraining:  func(c *miwtest.Cluster) { c.Drain(0) },
		miwnode.ErrClosing:   func(c *miwtest.Cluster) { c.Stop(0) },
		coord.ErrSessionLost: func(c *miwtest.Cluster) { c.Expire(0) },
	} {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			apps := startApps(c)
			defer mustAcquire(t, apps[1], "leader").Release(t.Context())
			ctx, cancel := context.WithCancel(t.Context())
			defer time.AfterFunc(time.Minute, cancel).Stop()
			standby := make(chan error, 1)
			go func() { _, err := apps[0].Acquire(ctx, "leader"); standby <- err }()
			time.Sleep(time.Second)
			began := time.Now()
			enter(c)
			if errors.Is(want, coord.ErrSessionLost) {
				began = time.Now() // Expire has waited for the TTL, and perhaps for an election
			}
			if err := <-standby; !errors.Is(err, want) || time.Since(began) > 5*time.Second {
				t.Errorf("after %v: %v, want %v", time.Since(began), err, want)
			}
		})
	}
}

func TestAcquire_BackgroundJobWaitsForTheEndOfACordon(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := startApps(c)[0]
		cordon(c)
		if err := lockOnce(app, "k", 0, miwnode.RequestLock(false), miwnode.Try()); !errors.Is(err, fsm.ErrWrongState) {
			t.Errorf("with Try: %v", err)
		}
		began := time.Now()
		time.AfterFunc(20*time.Second, func() {
			_, _ = c.Node(0).Submit(t.Context(), &fsm.MarkInstance{InstanceId: c.Node(0).InstanceID(), Mark: fsm.MarkUncordon})
		})
		if err := lockOnce(app, "k", 0, miwnode.RequestLock(false)); err != nil || time.Since(began) < 20*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
