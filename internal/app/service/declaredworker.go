package service

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/attention"
	"github.com/miwnode/miwnode/internal/shared/workerid"
)

// declareTimeout limits one attempt to declare a worker.
const declareTimeout = 10 * time.Second

// DeclareWorker makes Run create a worker unless it exists, and run it with the settings of spec.
// The worker's ID is derived from its name, so the state machine accepts only the first of any
// number of declarations. Call it before Listen.
func (s *Service) DeclareWorker(spec worker.Spec) error {
	if err := worker.NewClient(s.Cluster).Check(spec); err != nil {
		return err
	}
	s.declaredWorkers = append(s.declaredWorkers, spec)
	s.Go(func(ctx context.Context) {
		if !s.awaitOnces(ctx, fsm.WorkersGroup) {
			return
		}
		var refusal attention.Refusal
		defer s.Cluster.AddAttentionSource(func(attention.Facts) []attention.Finding {
			return refusal.Findings(fsm.WorkerKey(workerid.Declared(spec.Name)), "the worker "+spec.Name)
		})()
		for failures := 1; ; failures++ {
			if _, err := s.Cluster.Holder().Session(ctx); err != nil { // the node is stopping
				return
			}
			err := refusal.Note(s.ensureWorker(ctx, spec))
			if err == nil || ctx.Err() != nil {
				return
			}
			s.Log.Warn("cannot declare the worker; retrying", "name", spec.Name, "error", err)
			if syncutil.Sleep(ctx, coord.Backoff{}.Delay(failures, rand.Float64())) != nil {
				return
			}
		}
	})
	return nil
}

func (s *Service) ensureWorker(ctx context.Context, spec worker.Spec) error {
	ctx, cancel := context.WithTimeout(ctx, declareTimeout)
	defer cancel()
	id, by := workerid.Declared(spec.Name), worker.By(s.Node.ID())
	workers := worker.NewRecordClient(fixedID{s.Cluster, id})
	_, createErr := workers.Create(ctx, spec, by)
	if !errors.Is(createErr, fsm.ErrAlreadyExists) {
		return createErr
	}
	w, err := workers.Get(id)
	if err != nil {
		return createErr // another worker has its name
	}
	if w.State == fsm.WorkerLoadFailed { // no running replica had the function then
		_, err = workers.Reload(ctx, id, worker.Source{}, worker.IfEtag(w.Etag), by)
	}
	return err
}

// fixedID creates workers under one ID instead of a random one.
type fixedID struct {
	worker.State
	id string
}

func (f fixedID) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if create, ok := op.(*fsm.CreateWorker); ok {
		create.WorkerId = f.id
	}
	return f.State.Submit(ctx, op)
}
