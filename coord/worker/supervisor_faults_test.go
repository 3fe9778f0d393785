package worker_test

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
)

// The tests in this file run in a bubble.

func TestSupervisor_StallMovesTheWorker(t *testing.T) {
	for policy, runs := range map[string]int{worker.RestartNever: 1, worker.RestartOnFailure: 3} {
		bubble(t, func(t *testing.T, w *world) {
			for _, name := range []string{"a", "b"} {
				w.joinWith(name, func(c *worker.Config) { c.Runtimes, c.RunRestarts = []worker.Runtime{w.script(nil)(name)}, 2 })
			}
			a := w.all[0]
			id := a.create(worker.Spec{Source: "f", Start: true, Restart: policy, StallTimeout: 2 * time.Second}).ID
			first := w.untilRuns(id)
			if time.Sleep(2500 * time.Millisecond); runs > 1 {
				if now := w.seen.where(id); now == "" || now == first {
					t.Errorf("after a stall on %s, the worker runs on %q", first, now)
				}
				got, _ := a.Get(id)
				equal(t, got.Failing.Error.Type, "stalled", "error type")
			}
			w.untilState(id, fsm.WorkerFailed)
			equal(t, len(w.seen.of(id)), runs, "runs")
			if e := w.worker(id).Error; e.Type != "stalled" || !strings.HasPrefix(e.Message, "stalled: no heartbeat for 2s, at worker_test.untilAsked") {
				t.Errorf("got %+v", e)
			}
			w.do(&fsm.StartWorker{WorkerId: id})
			w.untilRuns(id)
		})
	}
}

func TestSupervisor_RunThatIgnoresAReloadIsStuck(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.join("a", w.script(func(s *scripted) {
			s.run = func(context.Context, worker.Program, worker.Run) error { time.Sleep(time.Minute); return nil }
		})("a"))
		id := a.create(worker.Spec{Source: "f", Start: true}).ID
		w.untilRuns(id)
		_, err := a.Reload(t.Context(), id, worker.Source{Text: "g"})
		equal(t, err, nil, "Reload")
		time.Sleep(50 * time.Second)
		if l, _ := w.View().Lease(fsm.WorkerKey(id)); l.Stuck == nil || !strings.Contains(l.Stuck.Detail, "time.Sleep") {
			t.Errorf("got %+v, want the stack of the run", l.Stuck)
		}
		time.Sleep(15 * time.Second)
		equal(t, w.seen.of(id)[1].source, "g", "source of the next run")
	})
}

func TestCatalog_MisbehavingRuntime(t *testing.T) {
	for want, bad := range map[string]func() error{
		"a nil *worker.Error":  func() error { return (*worker.Error)(nil) },
		"exited its goroutine": func() error { runtime.Goexit(); return nil },
	} {
		bubble(t, func(t *testing.T, w *world) {
			r := w.script(func(s *scripted) {
				s.run = func(context.Context, worker.Program, worker.Run) error { return bad() }
				s.load = func(_ context.Context, p worker.Program) error {
					if p.Source == "g" {
						return bad()
					}
					return nil
				}
			})("a")
			a := w.joinWith("a", func(c *worker.Config) {
				c.Runtimes, c.RunRestarts = []worker.Runtime{r}, 1
				c.Hooks.Loaded = func(string, string, *worker.Error, time.Duration) { panic(bad()) }
				c.Hooks.Returned = func(string, string, string, time.Duration) { panic(bad()) }
			})
			for source, state := range map[string]fsm.WorkerState{"f": fsm.WorkerFailed, "g": fsm.WorkerLoadFailed} {
				id := a.create(worker.Spec{Source: source, Start: true}).ID
				w.untilState(id, state)
				if got := w.worker(id).Error.Message; !strings.Contains(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}
		})
	}
}
