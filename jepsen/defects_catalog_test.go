package jepsen_test

import (
	"context"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// TestDefect_Catalog plants bugs in how a load result is applied to a worker's record.
func TestDefect_Catalog(t *testing.T) {
	skipIfRaceOrShort(t)
	t.Run("lost_start", func(t *testing.T) {
		t.Parallel()
		searchSeedsWith(t, simulateCatalog, simConfig{name: "lost start", defect: "LostStart", stubborn: 60},
			nil, harness.CheckLostStart)
	})
	t.Run("late_load_commit", func(t *testing.T) {
		t.Parallel()
		runDirected(t, directedCase{
			name: "late load commit", defect: "LateLoad", want: harness.CheckLoadedSource,
			edit:     func(cfg *simConfig) { cfg.singletons, cfg.catalog = nil, newCatalogConfig() },
			schedule: lateOutcome,
		})
	})
}

// lateOutcome, in a bubble, delivers the load result of a driver that has since died. By then
// another node has loaded the worker, and it is being reloaded with a source that hangs.
func lateOutcome(t *testing.T, s *simCluster) {
	s.calm.Store(true) // no node leaves the group
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	o := &harness.CatalogOperator{Name: "o", R: s.r, Nodes: s.names, Endpoint: s.catalogEndpoint, Pool: s.cfg.catalog.pool}
	id, err := o.CreateStarted(ctx, harness.NewWorker{Name: "w", Source: "flaky"})
	if err != nil {
		t.Errorf("create and start: %v", err)
		return
	}
	first := s.attempt(ctx, t, id, func(w *fsm.Worker) bool { return w.DriverToken != 0 })
	late := &fsm.FinishLoad{WorkerId: id, Attempt: first.Attempt, Ok: true, Tries: 3}
	driver := s.driver()
	s.r.Notef(driver, "loaded the worker in attempt %d; the proposal with the result is delayed", first.Attempt)
	healed := s.r.Fault("crash", []string{driver}, "crash "+driver)
	s.Crash(driver)
	via := s.others(driver)[0]
	s.attempt(ctx, t, id, func(w *fsm.Worker) bool { return w.State == fsm.WorkerRunning })
	if err := s.Start(driver, false); err != nil {
		t.Error(err)
	}
	healed()
	if err := o.Do(ctx, via, harness.WorkerChange{Kind: harness.KindReload, ID: id, Source: "hung"}); err != nil {
		t.Errorf("reload: %v", err)
		return
	}
	s.attempt(ctx, t, id, func(w *fsm.Worker) bool { return w.State == fsm.WorkerLoading && w.DriverToken != 0 })
	s.r.Notef(via, "the proposal of attempt %d arrives", first.Attempt)
	_, err = s.processOf(via).n.Submit(ctx, late)
	s.r.Notef(via, "result: %v", err)
	time.Sleep(3 * time.Second)
}

// attempt waits until the worker's record satisfies is.
func (s *simCluster) attempt(ctx context.Context, t *testing.T, id string, is func(w *fsm.Worker) bool) *fsm.Worker {
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		if p := s.any(); p != nil {
			if w, there := p.n.View().Worker(id); there && is(w) {
				return w
			}
		}
	}
	t.Errorf("worker %s never reached the expected state", id)
	return &fsm.Worker{}
}
