package worker_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// A run that returns because its lease is not valid has neither completed nor failed. The test runs
// in a bubble.
func TestSupervisor_RunsAgainAfterAnInvalidLease(t *testing.T) {
	for _, result := range []error{nil, errors.New("lease is not valid")} {
		t.Run(fmt.Sprint(result), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				script := w.script(func(s *scripted) {
					s.run = func(ctx context.Context, _ worker.Program, r worker.Run) error {
						for ctx.Err() == nil && r.Lease.Valid() {
							time.Sleep(10 * time.Millisecond)
						}
						return result
					}
				})("a")
				host := w.Join("a")
				cat, err := worker.NewCatalog(host, func(c *worker.Config) { c.Runtimes = []worker.Runtime{script} })
				equal(t, err, nil, "NewCatalog")
				id := w.runCatalog(host, cat).create(worker.Spec{Source: "f", Start: true, Restart: worker.RestartNever}).ID
				w.untilRuns(id)

				host.FaultKeepAlives(func() coordtest.Fault { return coordtest.Refuse })
				host.Suspend()
				time.Sleep(3 * time.Second)
				equal(t, w.worker(id).State, fsm.WorkerRunning, "state")
				equal(t, len(w.seen.of(id)), 1, "runs before the lease is valid again")

				host.FaultKeepAlives(nil)
				time.Sleep(time.Second)
				equal(t, len(w.seen.of(id)), 2, "runs")
				if f := failureOf(cat.Client, id); f != nil {
					t.Errorf("the interruption counts as a failure: %+v", f)
				}
			})
		})
	}
}
