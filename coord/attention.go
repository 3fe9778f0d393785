package coord

import (
	"fmt"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// slowStart is how long a singleton may hold its lease without starting before that is reported.
const slowStart = time.Minute

// findings is the attention.Source of a Runner. The replicated state has no trace of a singleton
// that neither holds its key nor waits for it.
func (r *Runner) findings(f attention.Facts) []attention.Finding {
	if r.internal() {
		return nil // a missing planner shows in its group
	}
	s := r.Status()
	if s.State != StateWaiting || r.queued(f) {
		_ = r.refusal.Note(nil)
	}
	wanted := f.Wanted(r.key)
	switch {
	case f.Stale:
	case s.State == StateBackingOff && len(wanted) > 0:
		return []attention.Finding{attention.Failed(r.key, "it failed, and is retried after a backoff", s.LastError, 0)}
	case s.State == StateStarting && time.Since(s.Since) > slowStart:
		return []attention.Finding{{Kind: attention.Unowned, Key: r.key, Detail: "it has not started under its lease, because Prepare or an earlier run has not returned"}}
	}
	return append(wanted, r.refusal.Findings(r.key, "the singleton")...)
}

// queued reports whether this instance waits for the key.
func (r *Runner) queued(f attention.Facts) bool {
	if s, ok := f.View.Instance(r.c.InstanceID()); ok {
		for w := range f.View.Waiters(r.key) {
			if w.SessionID == s.ID {
				return true
			}
		}
	}
	return false
}

var groupIsFull = fmt.Sprintf("the replicas together have reached the limit of %d keys in its group; remove others", fsm.MaxWorkloads)

// findings is the attention.Source of a Coordinator. The replicated state has no trace of
// workloads whose declaration it has not accepted.
func (c *Coordinator) findings(f attention.Facts) []attention.Finding {
	all := c.refusal.Findings(c.name, "the declaration of this group")
	if g, ok := f.View.Group(c.name); (!ok || g.WantedCount() == 0) && len(c.declared.Load().workloads) > 0 && !c.stopping.Load() {
		all = append(all, f.Unowned(c.name, "no instance has been able to join this group"))
	}
	for _, key := range c.leftOut() {
		all = append(all, f.Unowned(fsm.WorkloadKey(c.name, key), groupIsFull))
	}
	return all
}
