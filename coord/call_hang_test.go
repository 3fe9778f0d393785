package coord_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/work"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// wantFailure checks the first failure of key that the cluster has recorded.
func wantFailure(t *testing.T, w *coordtest.World, key, pattern string) {
	t.Helper()
	events, _ := w.View().Events(fsm.EventID{})
	for e := range events {
		if e.Type == fsm.EventWorkloadFailed && e.Key == key {
			if !regexp.MustCompile(pattern).MatchString(e.Note.Reason) {
				t.Errorf("the failure is %q, want %s", e.Note.Reason, pattern)
			}
			return
		}
	}
	t.Errorf("%s has no failure, want %s", key, pattern)
}

// hungRun is a run of "k" on instance a that has just begun to hang and ignores its context. Its
// StallTimeout is 2 s, and instance b waits for the key.
type hungRun struct {
	observer
	a       *coordtest.Instance
	runner  *background
	unblock func()
	exits   atomic.Int32
}

func (h *hungRun) want(t *testing.T, after time.Duration, exits int32, runs int) {
	t.Helper()
	time.Sleep(after)
	synctest.Wait()
	equal(t, h.exits.Load(), exits, "exits")
	equal(t, len(h.of("k")), runs, "runs")
}

func TestStall_IgnoredCancellation(t *testing.T) {
	const stalled = `^stalled: no heartbeat for 2s, at coord_test\.\S*hanging`
	test := func(name string, policy coord.Policy, f func(*testing.T, *coordtest.World, *hungRun)) testCase {
		return testCase{name, coordtest.Timing{StopBudget: 1500 * time.Millisecond}, func(t *testing.T, w *coordtest.World) {
			hang := make(chan struct{})
			h := &hungRun{a: w.Join("a"), unblock: sync.OnceFunc(func() { close(hang) })}
			h.runner = run(t, coord.NewRunner(h.a, "k", hanging(&h.observer, "a", hang), func(c *coord.RunnerConfig) {
				c.StallTimeout, c.Stuck.WhileHeld = 2*time.Second, policy
				c.Stuck.Exit = func(int) {
					h.exits.Store(1)
					h.kill("a")
					h.a.Crash()
				}
			}))
			synctest.Wait()
			b := run(t, coord.NewRunner(w.Join("b"), "k", noted(&h.observer, "b")))
			f(t, w, h)
			h.check(t)
			h.unblock()
			_, _ = h.runner.stop(), b.stop()
		}}
	}
	exits := func(t *testing.T, w *coordtest.World, h *hungRun) {
		h.want(t, 3499*time.Millisecond, 0, 1)
		h.want(t, time.Millisecond, 1, 1)
		h.want(t, 10*time.Second, 1, 2) // without a guard, the session must expire
		wantFailure(t, w, "k", stalled)
	}
	runCases(t, []testCase{
		test("exits", coord.PolicyDefault, exits),
		test("exits_during_a_drain", coord.PolicyDefault, func(t *testing.T, w *coordtest.World, h *hungRun) {
			h.runner.cancel()
			exits(t, w, h)
		}),
		test("exits_without_a_record", coord.PolicyDefault, func(t *testing.T, _ *coordtest.World, h *hungRun) {
			h.a.Cut()
			h.want(t, 3899*time.Millisecond, 0, 1)
			h.want(t, time.Millisecond, 1, 1)
		}),
		test("returns_within_the_budget", coord.PolicyDefault, func(t *testing.T, w *coordtest.World, h *hungRun) {
			h.want(t, 3*time.Second, 0, 1)
			h.unblock()
			h.want(t, 0, 0, 2)
			h.want(t, time.Minute, 0, 2)
			wantFailure(t, w, "k", stalled)
		}),
		test("holds", coord.PolicyHold, func(t *testing.T, w *coordtest.World, h *hungRun) {
			h.want(t, 3*time.Minute, 0, 1)
			wantErr(t, h.runner.r.Status().Stuck.Cause, coord.ErrStalled)
			h.unblock()
			h.want(t, 0, 0, 2)
			wantFailure(t, w, "k", stalled)
		}),
	})
}

func TestStall_CountsOnlySilenceInTheFunction(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		r := run(t, coord.NewRunner(w.Join("a"), "k", func(_ context.Context, l *coord.Lease) error {
			before := w.View().Revision()
			for range 10 {
				time.Sleep(1990 * time.Millisecond)
				l.Heartbeat()
			}
			equal(t, w.View().Revision(), before, "revision")
			return nil
		}, func(c *coord.RunnerConfig) {
			c.StallTimeout, c.RestartDelay, c.MaxFailures = 2*time.Second, 10*time.Second, 1
			c.Prepare = func(context.Context) error { time.Sleep(10 * time.Second); return nil }
		}))
		time.Sleep(time.Minute)
		equal(t, r.r.Status().Runs, 2, "runs")
		equal(t, r.stop(), nil, "Run")
	})
}

// The time for which a run hung must not reset the failure count.
func TestStall_CountsAsFailure(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		r := run(t, coord.NewRunner(w.Join("a"), "k", func(ctx context.Context, l *coord.Lease) error {
			wantErr(t, untilDone(ctx, l), coord.ErrStalled)
			return nil
		}, func(c *coord.RunnerConfig) { c.StallTimeout, c.MaxFailures = 2*time.Minute, 3 }))
		time.Sleep(7 * time.Minute)
		if failed, ok := errors.AsType[*coord.FailedError](r.stop()); !ok || failed.Failures != 3 || !errors.Is(failed, coord.ErrStalled) {
			t.Errorf("got %v, want three stalls", r.err)
		}
	})
}

func TestStall_IsLoggedOnce(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var log strings.Builder
		r := run(t, coord.NewRunner(w.Join("a"), "k", untilDone, func(c *coord.RunnerConfig) {
			c.StallTimeout, c.MaxFailures = 2*time.Second, 2
			c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		}))
		time.Sleep(10 * time.Second)
		wantErr(t, r.stop(), coord.ErrStalled)
		equal(t, strings.Count(log.String(), "\n"), 2, "lines")
		equal(t, strings.Count(log.String(), `stack="goroutine`), 2, "stacks")
		wantFailure(t, w, "k", `at coord_test\.untilDone \S+$`)
	})
}

// The work is cancelled after a second, with the whole run or alone as in a reload. It then has a
// kill timeout of 5 s, whatever its stall timeout.
func TestStall_CancelledWorkKeepsItsKillTimeout(t *testing.T) {
	for _, tc := range []struct {
		name            string
		cleanup         time.Duration
		external, stuck bool
	}{
		{"in_time", 4900 * time.Millisecond, false, false},
		{"late", 8 * time.Second, false, true},
		{"killed", 5100 * time.Millisecond, true, false},
		{"survives_the_kill", 8 * time.Second, true, true},
	} {
		for _, scope := range []string{"run", "call"} {
			t.Run(tc.name+"/"+scope, func(t *testing.T) {
				bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
					var stuck, failed, exited atomic.Bool
					r := run(t, coord.NewRunner(w.Join("a"), "k", func(ctx context.Context, l *coord.Lease) error {
						if tc.external {
							coord.DeclareCode(l, work.External)
						}
						reload := make(chan struct{})
						if scope == "call" {
							close(reload)
						}
						return coord.Call(ctx, l, work.Call{Reload: reload}, func(context.Context, *coord.Lease) error {
							time.Sleep(time.Second + tc.cleanup)
							return nil
						}).Err
					}, func(c *coord.RunnerConfig) {
						c.StallTimeout, c.Restart = 2*time.Second, coord.RestartNever
						c.Drain.Timeout, c.Drain.KillTimeout = time.Second, 5*time.Second
						c.Stuck.Exit = func(int) { exited.Store(true) }
						c.Hooks.Stuck = func(coord.StuckRun) { stuck.Store(true) }
						c.Hooks.Returned = func(_ *coord.Lease, err error, _ time.Duration) { failed.Store(err != nil) }
					}))
					if synctest.Wait(); scope == "run" {
						r.cancel()
					}
					time.Sleep(10 * time.Second)
					_ = r.stop()
					equal(t, stuck.Load(), tc.stuck, "stuck")
					equal(t, failed.Load(), tc.stuck, "failed")
					equal(t, exited.Load(), tc.stuck && !tc.external, "exited")
				})
			})
		}
	}
}

func TestStall_NewRunnerContinuesTheBackoff(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		for i, step := range []struct {
			down, wantDelay, works time.Duration // in seconds
			returns                bool
		}{
			{},
			{},
			{wantDelay: 2},
			{wantDelay: 4},
			{down: 3, wantDelay: 5},
			{wantDelay: 10, works: 11},
			{},
			{wantDelay: 2, returns: true},
			{},
			{},
		} {
			time.Sleep(step.down * time.Second)
			began := time.Now()
			err := coord.NewRunner(w.Join(strconv.Itoa(i)), "k", func(ctx context.Context, l *coord.Lease) error {
				equal(t, time.Since(began), step.wantDelay*time.Second, "delay")
				for range step.works {
					time.Sleep(time.Second)
					l.Heartbeat()
				}
				if step.returns {
					return nil
				}
				return untilDone(ctx, l)
			}, func(c *coord.RunnerConfig) {
				c.StallTimeout, c.Restart = 2*time.Second, coord.RestartNever
				c.Backoff = coord.Backoff{Max: 10 * time.Second, Jitter: -1}
			}).Run(t.Context())
			equal(t, errors.Is(err, coord.ErrStalled), !step.returns, "stalled")
		}
	})
}

// The guard kills a command at the deadline of its lease, so its run returns just after it.
func TestStuck_LostExternalWorkExitsOnlyOnRequest(t *testing.T) {
	for _, tc := range []struct {
		external bool
		policy   coord.Policy
		exits    bool
	}{{true, coord.PolicyDefault, false}, {true, coord.PolicyExit, true}, {false, coord.PolicyDefault, true}} {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			var exited atomic.Bool
			a := w.Join("a")
			r := run(t, coord.NewRunner(a, "k", func(ctx context.Context, l *coord.Lease) error {
				coord.DeclareCode(l, work.External) // Go code that wraps a runtime gets this far too
				if tc.external {
					coord.DeclareCode(l, work.OnlyExternal)
				}
				<-ctx.Done()
				time.Sleep(2 * time.Second)
				return nil
			}, func(c *coord.RunnerConfig) {
				c.Stuck = coord.StuckConfig{WhenLost: tc.policy, Exit: func(int) { exited.Store(true) }}
			}))
			time.Sleep(time.Second)
			a.Cut()
			time.Sleep(time.Minute)
			_ = r.stop()
			if exited.Load() != tc.exits {
				t.Errorf("%+v: exited is %v", tc, exited.Load())
			}
		})
	}
}

// A command that the guard stops at its deadline has not failed, although the lease may survive.
func TestRunner_RepeatsAnInterruptedRun(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var tokens []uint64
		err := coord.NewRunner(w.Join("a"), "k", func(_ context.Context, l *coord.Lease) error {
			if tokens = append(tokens, l.Token()); len(tokens) == 1 {
				return fmt.Errorf("sh: %w", work.ErrInterrupted)
			}
			return nil
		}, func(c *coord.RunnerConfig) { c.Restart = coord.RestartNever }).Run(t.Context())
		if err != nil || len(tokens) != 2 || tokens[0] != tokens[1] {
			t.Errorf("got %v after runs with the tokens %v, want a second run under the same lease", err, tokens)
		}
	})
}
