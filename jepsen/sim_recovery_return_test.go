package jepsen_test

import "slices"

// Automatic recovery assumes that replaced replicas do not return with their data while they cannot
// reach their successors. This file makes the orchestrator of TestSimRecovery keep that assumption.

// deleteUnreachingReturners replaces, with empty ones, the replicas that have returned and can no longer
// reach their successors. The assumption covers a replica until it is ready or has left its generation.
func (w *recoveryWorkload) deleteUnreachingReturners() {
	var doomed []*recoveryPod
	w.locked(func() {
		for _, p := range w.up {
			switch {
			case p.replacedIn == "" || !p.running():
			case p.node.ClusterID() != p.replacedIn || p.process.ready != notYet:
				w.count("return beside successors", true)
				p.replacedIn = ""
			case !w.reachesSuccessors(p):
				w.notef("%s cannot reach its successors", p.name())
				doomed = append(doomed, p)
			}
		}
	})
	w.up = slices.DeleteFunc(w.up, func(p *recoveryPod) bool { return slices.Contains(doomed, p) })
	for _, p := range doomed {
		w.killPod(p)
		w.unlist(p)
		w.after(0, func() {
			w.vacate(p)
			w.startPod(w.newPod(p.id))
		})
	}
}

// reachesSuccessors reports whether p finds and reaches every running replica, and whether the latest
// generation or cluster has neither a stopped replica that is still listed nor lost all of them. The caller
// holds w.mu.
func (w *recoveryWorkload) reachesSuccessors(p *recoveryPod) bool {
	answer, _ := w.listings.answer(p.listing, w.now(), func(string) bool { return false })
	found := w.latest == p.replacedIn
	for _, q := range w.pods {
		if q.listing == nil || q.listing.until != notYet || q.replacedIn == p.replacedIn {
			continue
		}
		successor := q.lastCluster == w.latest
		if q.process.killed.Load() {
			if successor && w.latest != p.replacedIn {
				return false
			}
		} else if found = found || successor; q.sides != p.sides || !slices.Contains(answer, q.addr()) {
			return false
		}
	}
	return found
}
