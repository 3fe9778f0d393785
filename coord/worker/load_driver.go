package worker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// submitTimeout limits one try at proposing a command.
const submitTimeout = 5 * time.Second

// holders numbers the drives of this process, so that each is a distinct lease holder.
var holders atomic.Uint64

// drive acquires the load lease of a worker, loads the worker and reports the outcome. An
// error means that the drive should be retried. Losing the lease to another instance is not an
// error.
func (s *loadScheduler) drive(ctx context.Context, w *fsm.Worker) error {
	key, holder := fsm.LoadKey(w.ID), "load-"+strconv.FormatUint(holders.Add(1), 10)
	slots := s.slots
	if driverDeaths(s.c.View(), w, 0) >= suspectAfter {
		slots = s.suspectSlot // one at a time, so that another death identifies the cause
	}
	loaded, err := s.acquireSlot(ctx, slots) // before the lease, so others can drive while this waits
	if err != nil {
		return nil
	}
	defer loaded()
	if _, driven := s.c.View().Lease(key); driven {
		return nil
	}
	session, err := s.c.Holder().Session(ctx)
	if err != nil {
		return ignoreCanceled(ctx, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(session.Ending(), cancel)()

	drop := s.c.Holder().Runs.Claim(key, holder)
	res, err := s.submit(ctx, &fsm.Acquire{Key: key, SessionId: session.ID(), Holder: holder})
	if err != nil {
		drop() // if the lease was granted but the response lost, the node releases it
		return ignoreAcquireRefusal(ctx, err)
	}
	token := res.Token
	defer func() {
		s.work.Go(func() {
			defer drop()
			s.release(ctx, &fsm.Release{Key: key, Token: token, SessionId: session.ID()})
		})
	}()
	return s.attempt(ctx, w, token, loaded)
}

// ignoreCanceled returns err, or nil if ctx is done.
func ignoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// ignoreAcquireRefusal returns nil for a refusal whose cause the local replica shows by now,
// because the scheduler reacts to the replica.
func ignoreAcquireRefusal(ctx context.Context, err error) error {
	switch fsm.CodeOf(err) {
	case fsm.CodeLeaseHeld, fsm.CodeDraining, fsm.CodeSessionExpired:
		return nil
	}
	return ignoreCanceled(ctx, err)
}

// attempt performs one load attempt under the lease token. It calls loaded when it no longer
// needs its slot.
func (s *loadScheduler) attempt(ctx context.Context, w *fsm.Worker, token uint64, loaded func()) error {
	res, err := s.submit(ctx, &fsm.BeginLoad{WorkerId: w.ID, Token: token})
	if err != nil {
		return ignoreSuperseded(ctx, err)
	}
	attempt := res.Token
	v := s.c.View()
	now, known := v.Worker(w.ID) // the worker may have been reloaded meanwhile
	if !known || now.State != fsm.WorkerLoading || now.Attempt != attempt {
		return nil
	}
	done := &fsm.FinishLoad{WorkerId: w.ID, Attempt: attempt}
	var code Code
	tries := driverDeaths(v, now, 1)
	fault := Errorf(TypeDriverDied, "%d nodes in a row died while loading this worker, which may be the cause; reload it to try again", tries)
	if tries < maxDriverDeaths {
		var unit Unit
		unit, code, tries, fault = s.loadWithRetries(ctx, now, now.Next)
		s.unload(w.ID, unit)
	}
	loaded()
	if ctx.Err() != nil {
		return nil // the worker stays loading, for another driver
	}
	done.Tries = uint32(tries)
	if fault != nil {
		done.ErrorType, done.Message = fault.forState()
		s.log.Warn("worker load failed", slog.String("worker_id", w.ID), slog.String("worker", w.Name),
			slog.String("type", fault.Type), slog.Any("error", fault), slog.Int("tries", tries))
	} else {
		done.Ok = true
		if code != nil {
			done.Sha256, done.Size = code.SHA256(), code.Size()
		}
		s.log.Info("worker loaded", slog.String("worker_id", w.ID), slog.String("worker", w.Name), slog.String("source", now.Next.Text), slog.Int("tries", tries))
	}
	return s.finish(ctx, done)
}

// ignoreSuperseded returns nil for a refusal which means that the worker or the holder of its
// load lease has changed.
func ignoreSuperseded(ctx context.Context, err error) error {
	switch fsm.CodeOf(err) {
	case fsm.CodeNotFound, fsm.CodeWrongState, fsm.CodeStaleToken:
		return nil
	}
	return ignoreCanceled(ctx, err)
}

// finish proposes the outcome of a load until it gets a definite response. A duplicate is
// refused and changes nothing.
func (s *loadScheduler) finish(ctx context.Context, op fsm.Op) error {
	for tries := 1; ; tries++ {
		_, err := s.submit(ctx, op)
		if errors.Is(err, fsm.ErrNoQuorum) || errors.Is(err, fsm.ErrUncertain) || errors.Is(err, fsm.ErrOverloaded) {
			if syncutil.Sleep(ctx, retryBackoff.Delay(tries, 0)) == nil {
				continue
			}
		}
		return ignoreSuperseded(ctx, err)
	}
}

// giveUp fails the load of a worker whose runtime no instance provides.
func (s *loadScheduler) giveUp(ctx context.Context, w *fsm.Worker) error {
	return s.finish(ctx, &fsm.FinishLoad{
		WorkerId: w.ID, Attempt: w.Attempt, ErrorType: TypeRuntimeMissing,
		Message: fmt.Sprintf("no instance provides %s; add one that does, then reload the worker", w.Needs(w.Next)),
	})
}

func (s *loadScheduler) submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, submitTimeout)
	defer cancel()
	return submit(ctx, s.c, op)
}

// release releases the load lease, so that others need not wait for the session to expire.
func (s *loadScheduler) release(ctx context.Context, op *fsm.Release) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), submitTimeout)
	defer cancel()
	_, _ = submit(ctx, s.c, op) // if this fails, the node releases the lease later
}
