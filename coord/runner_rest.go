package coord

import (
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// beginRest tells the node that the wait for the next run is not downtime, if the run has succeeded
// and was not asked to stop.
func (e *run) beginRest() {
	if e.err == nil && e.r.cfg.Restart == RestartAlways && e.ctx.Err() == nil && !syncutil.IsClosed(e.lease.Draining()) {
		e.restDone = e.lease.c.Rest(e.id.Load())
	}
}

// endRest tells the node that the next run is due, or that this holder will not start it.
func (h *leaseHold) endRest() {
	if h.restDone != nil {
		h.restDone()
		h.restDone = nil
	}
}
