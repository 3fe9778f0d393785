package coord_test

import (
	"context"
	"io/fs"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// The tests in this file run in a bubble.

// runOneWorkload runs the workload g/k for ten seconds, and returns the status before the stop.
func runOneWorkload(t *testing.T, w *coordtest.World, a placement.Assigner, work func() error, option func(*coord.CoordinatorConfig)) coord.CoordinatorStatus {
	t.Helper()
	g := coord.Group{Name: "g", Workloads: []coord.Workload{{Key: "k"}}, Assigner: a}
	c, err := coord.NewCoordinator(w.Join("a"), g, func(context.Context, coord.Workload, *coord.Lease) error { return work() }, option)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- c.Run(ctx) }()
	time.Sleep(10 * time.Second)
	status := c.Status()
	cancel()
	equal(t, <-done, nil, "Run")
	return status
}

func succeed() error { return nil }

func TestMisbehavingCode(t *testing.T) {
	var typedNil *fs.PathError
	for want, bad := range map[string]func() error{
		"the error is a nil":        func() error { return typedNil },
		"panic: the error is a nil": func() error { panic(typedNil) },
		"Goexit":                    func() error { runtime.Goexit(); return nil },
	} {
		t.Run(want, func(t *testing.T) {
			runCases(t, []testCase{
				{name: "singleton", test: func(t *testing.T, w *coordtest.World) {
					r := coord.NewRunner(w.Join("a"), "k", func(context.Context, *coord.Lease) error { return bad() }, func(c *coord.RunnerConfig) { c.MaxFailures = 2 })
					equal(t, strings.Contains(r.Run(t.Context()).Error(), "failed 2 times"), true, "retried")
					wantFailure(t, w, "k", want)
				}},
				{name: "workload", test: func(t *testing.T, w *coordtest.World) {
					runOneWorkload(t, w, nil, bad, func(c *coord.CoordinatorConfig) {
						c.Hooks = func(coord.Workload) coord.Hooks { panic(bad()) }
						c.Forget = func(coord.Workload) { panic(bad()) }
					})
					wantFailure(t, w, "g/k", want)
				}},
				{name: "prepare", test: func(t *testing.T, w *coordtest.World) {
					runOneWorkload(t, w, nil, succeed, func(c *coord.CoordinatorConfig) {
						c.Prepare = func(context.Context, coord.Workload) error { return bad() }
					})
					wantFailure(t, w, "g/k", "^prepare: .*"+want)
				}},
				{name: "drainable", test: func(t *testing.T, w *coordtest.World) {
					runOneWorkload(t, w, nil, succeed, func(c *coord.CoordinatorConfig) {
						c.Drainable = func(coord.Workload) coord.Drainable { panic(bad()) }
					})
					wantFailure(t, w, "g/k", want)
				}},
				{name: "assigner", test: func(t *testing.T, w *coordtest.World) {
					a := placement.AssignerFunc(func(placement.Problem) placement.Assignment { panic(bad()) })
					if got := runOneWorkload(t, w, a, succeed, func(*coord.CoordinatorConfig) {}).Planner.Error; !strings.Contains(got, strings.TrimPrefix(want, "panic")) {
						t.Errorf("the planner's error is %q", got)
					}
				}},
				{name: "hook", test: func(t *testing.T, w *coordtest.World) {
					var tr trace
					r := coord.NewRunner(w.Join("a"), "k", func(context.Context, *coord.Lease) error { return nil }, func(c *coord.RunnerConfig) {
						c.Restart, c.Hooks = coord.RestartNever, tr.hooks()
						c.Hooks.Acquired = func(*coord.Lease) { panic(bad()) }
					})
					equal(t, r.Run(t.Context()), nil, "Run")
					equalLines(t, tr.all(), "started 1", "returned: <nil>", "released: <nil>", "stopped: <nil>")
				}},
				{name: "option", test: func(t *testing.T, w *coordtest.World) {
					wantErr(t, coord.NewRunner(w.Join("a"), "k", untilDone, func(*coord.RunnerConfig) { panic(bad()) }).Err(), fsm.ErrInvalidArgument)
				}},
			})
		})
	}
}

func TestCoordinator_PrepareIgnoresItsTimeout(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		runOneWorkload(t, w, nil, succeed, func(c *coord.CoordinatorConfig) {
			c.PrepareTimeout, c.KillTimeout = time.Second, time.Second
			c.Prepare = func(context.Context, coord.Workload) error { time.Sleep(time.Minute); return nil }
		})
		wantFailure(t, w, "g/k", `^prepare: not returned within 2s, at time\.Sleep`)
	})
}
