// The tests of this file run in a bubble.

package apptest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

type workFunc = func(context.Context, *miwnode.Lease) error

// workKinds declares work of each kind under the name "w".
var workKinds = []struct {
	name, kind string
	declare    func(*miwnode.App, workFunc)
}{
	{"Singleton", "singleton", func(app *miwnode.App, f workFunc) { app.Singleton("w", f) }},
	{"Once", "once", func(app *miwnode.App, f workFunc) { app.Once("w", f) }},
	{"Group", "workload", func(app *miwnode.App, f workFunc) {
		app.Group("w", []string{"a"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return f(ctx, l) })
	}},
	{"Keyed", "workload", func(app *miwnode.App, f workFunc) {
		k := app.Keyed("w", func(ctx context.Context, _ string, _ int, l *miwnode.Lease) error { return f(ctx, l) })
		_ = k.Set(map[string]int{"a": 1})
	}},
	{"Schedule", "schedule", func(app *miwnode.App, f workFunc) {
		app.Schedule("w", "@every 5s", func(ctx context.Context, r miwnode.ScheduleRun) error { return f(ctx, r.Lease) })
	}},
	{"Schedules", "schedule", func(app *miwnode.App, f workFunc) {
		s := app.Schedules("w", func(ctx context.Context, _ string, r miwnode.ScheduleRun) error { return f(ctx, r.Lease) })
		_ = s.Set(map[string]string{"a": "@every 5s"})
	}},
	{"Worker", "worker", func(app *miwnode.App, f workFunc) {
		app.Worker("w", func(ctx context.Context, r miwnode.WorkerRun) error { return f(ctx, r.Lease) })
	}},
}

func TestGo_FailureFailsTheRunOfEveryKind(t *testing.T) {
	t.Parallel()
	for _, kind := range workKinds {
		t.Run(kind.name, func(t *testing.T) {
			log := new(leaseLog)
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				var runs, unfinished atomic.Int32
				deploy(c, func(_ int, app *miwnode.App) {
					kind.declare(app, func(ctx context.Context, l *miwnode.Lease) error {
						run := runs.Add(1)
						if unfinished.Add(1) != 1 {
							t.Errorf("run %d began before the goroutines of the last one had returned", run)
						}
						l.Go(func(ctx context.Context) error {
							defer unfinished.Add(-1)
							<-ctx.Done()
							time.Sleep(3 * time.Second)
							return ctx.Err()
						})
						l.Go(func(context.Context) error {
							switch run {
							case 1:
								return errors.New("first failure")
							case 2:
								panic("second failure")
							case 3:
								runtime.Goexit()
							}
							return nil
						})
						if run > 3 {
							return nil
						}
						<-ctx.Done()
						return ctx.Err()
					})
				})
				c.Until(2*time.Minute, "a fourth run", func() bool { return runs.Load() >= 4 })
				for _, failure := range []string{"first failure", "panic: second failure", "instead of returning"} {
					if len(log.matching(anyWarning+".*"+failure)) == 0 {
						t.Errorf("no warning names %q", failure)
					}
				}
			}, oneNode, func(c *miwtest.Config) { c.Log = log.logger() })
		})
	}
}

func TestGo_StartsNothingOutsideARun(t *testing.T) {
	t.Parallel()
	never := func(context.Context) error {
		t.Error("the goroutine was started")
		return nil
	}
	for _, kind := range workKinds {
		t.Run(kind.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				leases := make(chan *miwnode.Lease, 10)
				deploy(c, func(_ int, app *miwnode.App) {
					kind.declare(app, func(_ context.Context, l *miwnode.Lease) error {
						leases <- l
						return nil
					})
				})
				l := <-leases
				time.Sleep(time.Second)
				if l.Go(never) {
					t.Error("Go returns true between runs")
				}
			}, oneNode)
		})
	}
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		_, l := acquireOnNewApp(t, c)
		if l.Go(never) || (*miwnode.Lease)(nil).Go(never) {
			t.Error("Go returns true without a run")
		}
		_ = l.Release(t.Context())
	}, oneNode)
}

func ignoreContext(done <-chan struct{}) func(context.Context) error {
	return func(context.Context) error {
		<-done
		return nil
	}
}

func TestGo_GoroutineThatOutlivesTheLeaseEndsTheProcess(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		stuck := make(chan coord.StuckRun, 10)
		deploy(c, func(_ int, app *miwnode.App) {
			app.Singleton("w", func(ctx context.Context, l *miwnode.Lease) error {
				l.Go(ignoreContext(t.Context().Done()))
				return hold(ctx, l)
			}, func(c *miwnode.SingletonConfig) { c.Hooks.Stuck = func(s coord.StuckRun) { stuck <- s } })
		})
		c.Expect(miwtest.Stuck)
		owner := c.WaitOwner("w")
		process := c.Node(owner)
		c.Isolate(owner)
		time.Sleep(15 * time.Second)
		if c.Node(owner) == process {
			t.Error("the process has not exited")
		}
		if s := <-stuck; !strings.Contains(s.Stack, "ignoreContext") {
			t.Errorf("the report does not show the goroutine:\n%s", s.Stack)
		}
	})
}

func TestGo_DrainLetsServeFinishItsRequests(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
			app := n.App()
			app.Singleton("w", func(ctx context.Context, l *miwnode.Lease) error {
				replies := make(chan string)
				l.Go(func(ctx context.Context) error {
					for {
						select {
						case replies <- "done":
						case <-ctx.Done():
							return nil
						}
					}
				})
				l.Go(func(ctx context.Context) error {
					return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if syncutil.Sleep(r.Context(), 5*time.Second) == nil {
							_, _ = io.WriteString(w, <-replies)
						}
					}))
				})
				return hold(ctx, l)
			})
			n.Serve(app.Route(func(*http.Request) string { return "w" }))
			return app.Run(ctx)
		})
		owner := c.WaitOwner("w")
		response := make(chan string)
		go func() {
			status, body, _ := send(c, owner, "GET", "/", "")
			response <- fmt.Sprint(status, " ", body)
		}()
		time.Sleep(time.Second)
		c.Drain(owner)
		if got := <-response; got != "200 done" {
			t.Errorf("the request in flight got %q", got)
		}
		c.Until(time.Second, "a new owner", func() bool { return c.Owner("w") >= 0 && c.Owner("w") != owner })
	})
}

func hangingLoop(ctx context.Context, l *miwnode.Lease) error {
	for range 3 {
		l.Sleep(ctx, time.Second)
	}
	<-ctx.Done()
	return nil
}

func TestServe_Stalls(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/api/slow":
			time.Sleep(3 * time.Second)
		case "/api/stream":
			w.Header().Set("Content-Type", "text/event-stream")
			w.WriteHeader(http.StatusOK)
			<-r.Context().Done()
		case "/api/hang":
			<-r.Context().Done()
		}
	})
	serveOnly := func(ctx context.Context, l *miwnode.Lease) error { return miwnode.Serve(ctx, l, handler) }
	for _, tc := range []struct {
		name     string
		work     workFunc
		path     string
		requests int // one each second
		stallsAt string
	}{
		{name: "idle", work: serveOnly},
		{name: "overlapping requests", work: serveOnly, path: "/slow", requests: 30},
		{name: "silent stream", work: serveOnly, path: "/stream", requests: 1},
		{name: "hung handler", work: serveOnly, path: "/hang", requests: 1, stallsAt: "no heartbeat"},
		{name: "after a goroutine", work: func(ctx context.Context, l *miwnode.Lease) error {
			l.Go(func(ctx context.Context) error {
				l.Sleep(ctx, time.Second)
				return nil
			})
			return serveOnly(ctx, l)
		}},
		{name: "loop in Go", path: "/", requests: 30, stallsAt: "hangingLoop", work: func(ctx context.Context, l *miwnode.Lease) error {
			l.Go(func(ctx context.Context) error { return hangingLoop(ctx, l) })
			return serveOnly(ctx, l)
		}},
		{name: "Serve in Go", path: "/", requests: 30, stallsAt: "hangingLoop", work: func(ctx context.Context, l *miwnode.Lease) error {
			l.Go(func(ctx context.Context) error { return serveOnly(ctx, l) })
			return hangingLoop(ctx, l)
		}},
		{name: "loop in a plain goroutine", path: "/", requests: 30, stallsAt: "no heartbeat", work: func(ctx context.Context, l *miwnode.Lease) error {
			go hangingLoop(ctx, l)
			return serveOnly(ctx, l)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
				failures := make(chan error, 10)
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
					app := n.App()
					app.Singleton("w", tc.work, func(c *miwnode.SingletonConfig) {
						c.StallTimeout = 10 * time.Second
						c.Hooks.Failed = func(err error, _ int, _ time.Duration) { failures <- err }
					})
					n.Serve(app.Route(func(*http.Request) string { return "w" }))
					return app.Run(ctx)
				})
				c.WaitOwner("w")
				for i := range 30 {
					if i < tc.requests {
						go send(c, 0, "GET", tc.path, "")
					}
					time.Sleep(time.Second)
				}
				select {
				case err := <-failures:
					if tc.stallsAt == "" || !errors.Is(err, miwnode.ErrStalled) || !strings.Contains(err.Error(), tc.stallsAt) {
						t.Errorf("the run failed with %v, want a stall at %q", err, tc.stallsAt)
					}
				default:
					if tc.stallsAt != "" {
						t.Error("the stall is hidden")
					}
				}
			}, oneNode)
		})
	}
}
