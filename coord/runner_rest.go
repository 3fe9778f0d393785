package coord

import "github.com/miwnode/miwnode/internal/base/syncutil"

// restReporter is implemented by a Cluster that measures downtime.
type restReporter interface {
	Rest(run uint64) (done func())
}

// beginRest tells the node that the wait for the next run is not downtime, if the run has succeeded
// and was not asked to stop.
func (e *run) beginRest() {
	c, ok := e.lease.c.(restReporter)
	if ok && e.err == nil && e.r.cfg.Restart == RestartAlways && e.ctx.Err() == nil && !syncutil.IsClosed(e.lease.Draining()) {
		e.restDone = c.Rest(e.id.Load())
	}
}

// endRest tells the node that the next run is due, or that this holder will not start it.
func (h *leaseHold) endRest() {
	if h.restDone != nil {
		h.restDone()
		h.restDone = nil
	}
}
