package worker_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests in this file run in a bubble, so time.Sleep advances a fake clock.

// turnstile holds its callers until the test opens it.
type turnstile struct {
	syncutil.Broadcast
	waiting atomic.Int32
	removed atomic.Bool
}

func (g *turnstile) pass(ctx context.Context) {
	opened := g.Wait()
	if g.removed.Load() {
		return
	}
	g.waiting.Add(1)
	defer g.waiting.Add(-1)
	select {
	case <-opened:
	case <-ctx.Done():
	}
}

// stepped is a worker that runs "f", and whose loads and stopping runs end when the test says so.
type stepped struct {
	*member
	id                  string
	drives, loads, ends turnstile // the loads of drivers and of holders, and the stopping runs

	mu        sync.Mutex
	requested string // the source of the last reload or rollback
	stopped   bool
	wrong     []string // the sources of the runs that began against those requests
}

func newStepped(w *world) *stepped {
	x := &stepped{requested: "f"}
	x.member = w.join("a", w.script(func(s *scripted) {
		s.names = append(s.names, "h")
		s.load = func(ctx context.Context, p worker.Program) error {
			switch next := w.worker(p.WorkerID).Next; {
			case len(w.seen.of(p.WorkerID)) == 0:
			case next != nil && next.Text == p.Source:
				x.drives.pass(ctx)
			default:
				x.loads.pass(ctx)
			}
			return ctx.Err()
		}
		s.run = func(ctx context.Context, p worker.Program, r worker.Run) error {
			x.mu.Lock()
			if x.stopped || p.Source != x.requested && !x.isNewHolder(p, r) {
				x.wrong = append(x.wrong, p.Source)
			}
			x.mu.Unlock()
			defer x.ends.pass(ctx)
			return untilAsked(ctx, r)
		}
	})("a"))
	x.id = x.create(worker.Spec{Source: "f", Start: true}).ID
	w.untilRuns(x.id)
	return x
}

// isNewHolder reports whether a grant begins with the current code while new code is loading.
func (x *stepped) isNewHolder(p worker.Program, r worker.Run) bool {
	rec := x.w.worker(p.WorkerID)
	return r.Number == 1 && rec.State == fsm.WorkerLoading && rec.Current.Text == p.Source && len(rec.History) == 2
}

// possible returns the steps that would change something.
func (x *stepped) possible() (steps []string) {
	rec := x.w.worker(x.id)
	add := func(step string, possible bool) {
		if possible {
			steps = append(steps, step)
		}
	}
	add("reload", rec.State != fsm.WorkerLoading && len(rec.History) == 1)
	add("rollback", rec.State != fsm.WorkerLoading && len(rec.History) > 1)
	add("stop", !x.stopped)
	add("start", x.stopped)
	add("drive", x.drives.waiting.Load() > 0)
	add("load", x.loads.waiting.Load() > 0)
	add("end", x.ends.waiting.Load() > 0)
	return steps
}

func (x *stepped) do(step string) {
	ctx := x.w.t.Context()
	var err error
	x.mu.Lock()
	switch step {
	case "reload":
		_, err = x.Reload(ctx, x.id, worker.Source{Text: "g"})
	case "rollback":
		_, err = x.Rollback(ctx, x.id)
	case "stop":
		_, err = x.Stop(ctx, x.id)
	case "start":
		_, err = x.Start(ctx, x.id)
	case "drive":
		x.drives.Send()
	case "load":
		x.loads.Send()
	case "end":
		x.ends.Send()
	}
	history := x.w.worker(x.id).History
	x.requested, x.stopped = history[len(history)-1].Text, step == "stop" || x.stopped && step != "start"
	x.mu.Unlock()
	wantErr(x.w.t, err, nil)
	time.Sleep(time.Second)
}

// In every order of the requests, the ends of loads and the ends of stopping runs, only the code that
// was last requested starts, and it does start.
func TestSupervisor_StartsNoWithdrawnCode(t *testing.T) {
	testenv.SkipSlow(t)
	length := 9
	if scale() > 1 {
		length = 6
	}
	orders := [][]string{nil}
	for len(orders) > 0 && !t.Failed() {
		steps := orders[0]
		orders = orders[1:]
		bubble(t, func(t *testing.T, w *world) {
			x := newStepped(w)
			for _, step := range steps {
				x.do(step)
			}
			for _, step := range x.possible() {
				if len(steps) < length {
					orders = append(orders, append(steps[:len(steps):len(steps)], step))
				}
			}
			for _, g := range []*turnstile{&x.ends, &x.loads, &x.drives} {
				g.removed.Store(true)
				g.Send()
				time.Sleep(time.Second)
			}
			what := "after " + strings.Join(steps, ", ")
			equal(t, strings.Join(x.wrong, " "), "", what+", withdrawn code that started")
			equal(t, w.seen.where(x.id) == "", x.stopped, what+", idle")
			if !x.stopped {
				equal(t, w.lastSource(x.id), x.requested, what+", running code")
			}
		})
	}
}

// Code that keeps failing restarts while a fix is loading, but not while a rollback is.
func TestSupervisor_RestartsDuringALoad(t *testing.T) {
	for request, want := range map[string]bool{"reload": true, "rollback": false} {
		t.Run(request, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a := w.join("a", w.script(func(s *scripted) {
					s.load = func(ctx context.Context, _ worker.Program) error { return syncutil.Sleep(ctx, 2*time.Second) }
					s.run = func(ctx context.Context, p worker.Program, r worker.Run) error {
						if p.Source == "g" && r.Env["FIXED"] == "" {
							return errors.New("broken")
						}
						return untilAsked(ctx, r)
					}
				})("a"))
				id := a.create(worker.Spec{Source: "f", Start: true}).ID
				w.untilRuns(id)
				a.reloaded(id, "g", worker.Settings{})
				before := len(w.seen.of(id))
				_, err := map[string]func() (uint64, error){
					"reload": func() (uint64, error) {
						return a.Reload(t.Context(), id, worker.Source{}, worker.With(worker.Settings{Env: map[string]string{"FIXED": "1"}}))
					},
					"rollback": func() (uint64, error) { return a.Rollback(t.Context(), id) },
				}[request]()
				wantErr(t, err, nil)
				time.Sleep(5 * time.Second)
				w.untilRuns(id)
				equal(t, len(w.seen.of(id)) > before+1, want, "restarted")
			})
		})
	}
}

// The old run has been stopped for the reloaded code, so that code must not wait for a later load.
func TestSupervisor_StartsReloadedCodeDuringTheNextLoad(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		x := newStepped(w)
		for _, step := range []string{"reload", "drive", "load"} {
			x.do(step)
		}
		_, err := x.Reload(t.Context(), x.id, worker.Source{Text: "h"})
		wantErr(t, err, nil)
		time.Sleep(time.Second)
		x.do("end")
		equal(t, w.worker(x.id).State, fsm.WorkerLoading, "state")
		equal(t, w.seen.where(x.id) != "", true, "running")
		equal(t, w.lastSource(x.id), "g", "running code")

		x.ends.removed.Store(true)
		x.do("drive")
		x.do("load")
		equal(t, w.lastSource(x.id), "h", "running code after the load")
	})
}

// A worker stays idle neither if its rollback fails to load, nor if only its holder cannot load it.
func TestSupervisor_RollbackCannotBeLoaded(t *testing.T) {
	for _, c := range []struct {
		name       string
		everywhere bool
		want       string
	}{{"everywhere", true, "g"}, {"on the holder", false, "f"}} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				var full atomic.Value // the instance that cannot load "f"
				a, _, _ := w.three(w.script(func(s *scripted) {
					s.load = func(_ context.Context, p worker.Program) error {
						driving := w.worker(p.WorkerID).State == fsm.WorkerLoading
						if at := full.Load(); at != nil && p.Source == "f" && (c.everywhere || at == s.instance && !driving) {
							return errors.New("disk full")
						}
						return nil
					}
					s.run = func(ctx context.Context, _ worker.Program, r worker.Run) error {
						return errors.Join(untilAsked(ctx, r), syncutil.Sleep(ctx, 6*time.Second))
					}
				}))
				id := a.create(worker.Spec{Source: "f", Start: true}).ID
				w.untilRuns(id)
				a.reloaded(id, "g", worker.Settings{})
				full.Store(w.seen.where(id))
				_, err := a.Rollback(t.Context(), id)
				wantErr(t, err, nil)
				time.Sleep(time.Minute)
				runs := w.seen.of(id)
				if len(runs) != 2 || runs[1].source != c.want || runs[1].over {
					t.Errorf("got the runs %+v, want a second one of %s", runs, c.want)
				}
			})
		})
	}
}
