package schedule

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/interruption"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// This file reports runs that end before their work is done.

const msgInterrupted = "scheduled run interrupted"

// interruptTimeout limits the record of an interruption, which uses up the kill timeout of the run.
const interruptTimeout = time.Second

// interrupt reports a run that was asked to stop, or whose lease has ended.
func (h *holder) interrupt(ctx context.Context, log *slog.Logger, r work.Result, run *fsm.ScheduledRun) {
	log = log.With("cause", r.Cause)
	if !r.Clean && r.Stop != work.ByCancel { // call has logged the error after a cancellation
		log = log.With("error", r.Err)
	}
	stopping := h.c.Holder().Draining() || syncutil.IsClosed(h.c.Holder().Closing()) || syncutil.IsClosed(h.stopped)
	switch {
	case errors.Is(r.Cause, coord.ErrLost):
		log.Info(msgInterrupted) // the loss of the session or the lease has its own warning
	case stopping, r.Stop == work.BySignal:
		h.interruptByStop(ctx, log, run)
	default:
		log.Warn(msgInterrupted)
	}
}

// interruptByStop reports a run that a drain, a shutdown or a signal has interrupted.
//
// The end of the lease marks such a run if the state has the instance's drain by then. Otherwise the
// holder has to say so.
func (h *holder) interruptByStop(ctx context.Context, log *slog.Logger, run *fsm.ScheduledRun) {
	v := h.c.View()
	recordable := v.Cluster().Version >= stateversion.InterruptedRuns
	if recordable && !h.def.AtMostOnce && run.Interruptions < interruption.MaxRepeats {
		log.Info(msgInterrupted) // routine in a deploy
	} else {
		log.Warn(msgInterrupted)
	}
	if self, live := v.Instance(h.c.InstanceID()); !recordable || !live || self.Draining() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), interruptTimeout)
	defer cancel()
	// Without the record, the run is lost as in a crash.
	_, _ = h.c.Submit(ctx, &fsm.RecordJob{Key: h.lease.Key(), Token: h.token, Interrupted: true})
}
