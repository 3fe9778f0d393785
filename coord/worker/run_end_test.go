package worker_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// The tests in this file run in a bubble, so time.Sleep advances a fake clock.

// guardSignals stands in for the guard of a node.
type guardSignals struct {
	*coordtest.Instance
	atomic.Uint64
}

func (g *guardSignals) Terminations() (uint64, bool) { return g.Load(), true }

// A run that a signal to the whole node may have ended does not end the worker, even if the node never
// drains. The next run does.
func TestSupervisor_RunsAgainAfterASignalToAllProcesses(t *testing.T) {
	const lasts = time.Minute
	for _, result := range []error{nil, errors.New("terminated")} {
		for signalAt, runs := range map[time.Duration]int{
			time.Second: 2, lasts: 2, lasts + 190*time.Millisecond: 2, lasts + 300*time.Millisecond: 1,
		} {
			t.Run(fmt.Sprint(result, " ", signalAt), func(t *testing.T) {
				bubble(t, func(t *testing.T, w *world) {
					signals := &guardSignals{Instance: w.Join("a")}
					runtime := w.script(func(s *scripted) {
						s.run = func(_ context.Context, _ worker.Program, r worker.Run) error {
							if r.Number == 1 {
								time.AfterFunc(signalAt, func() { signals.Add(1) })
								time.Sleep(lasts)
							}
							return result
						}
					})("a")
					cat, err := worker.NewCatalog(signals, func(c *worker.Config) { c.Runtimes = []worker.Runtime{runtime} })
					if err != nil {
						t.Fatal(err)
					}
					a := w.runCatalog(signals.Instance, cat)
					id := a.create(worker.Spec{Source: "f", Start: true, Restart: worker.RestartNever}).ID
					time.Sleep(lasts + 2*time.Second)
					equal(t, len(w.seen.of(id)), runs, "runs")
					equal(t, w.worker(id).State, map[bool]fsm.WorkerState{true: fsm.WorkerStopped, false: fsm.WorkerFailed}[result == nil], "state")
				})
			})
		}
	}
}
