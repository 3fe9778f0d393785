package coord

import (
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/apphook"
)

// beginRest tells the node that the wait for the next run is not downtime, if the run has succeeded
// and was not asked to stop.
func (e *run) beginRest() {
	n := apphook.Of(e.lease.c)
	if n != nil && e.err == nil && e.r.cfg.Restart == RestartAlways && e.ctx.Err() == nil && !syncutil.IsClosed(e.lease.Draining()) {
		e.restDone = n.Rest(e.id.Load())
	}
}

// endRest tells the node that the next run is due, or that this holder will not start it.
func (h *leaseHold) endRest() {
	if h.restDone != nil {
		h.restDone()
		h.restDone = nil
	}
}
