package coord

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// joinDebouncer delays planning while instances are joining. A new wait starts only after the
// planner has acted on the previous one, so constant joins cannot postpone planning indefinitely.
type joinDebouncer struct {
	known  bool
	newest uint64    // revision of the latest join
	first  time.Time // start of the wait; zero once a pass has completed after it
	until  time.Time
}

// settled returns the time until which the planner waits for further joins. grantedAt is the
// timestamp of its grant.
func (j *joinDebouncer) settled(g *fsm.Group, settle time.Duration, now time.Time, grantedAt int64) time.Time {
	newest, joinedAt := uint64(0), int64(0)
	for m := range g.Members() {
		if m.JoinedRevision > newest {
			newest, joinedAt = m.JoinedRevision, m.JoinedAt
		}
	}
	if !j.known {
		j.known = true
		if g.PlannedInputs != 0 && time.Duration(grantedAt-joinedAt) >= settle { // a previous planner has waited for these members
			j.newest = newest
		}
	}
	if newest > j.newest {
		j.newest = newest
		if j.first.IsZero() {
			j.first = now
		}
		j.until = now.Add(settle)
		if most := j.first.Add(4 * settle); j.until.After(most) {
			j.until = most
		}
	}
	return j.until
}

// planned records that the pass that began at now had no plan rejected.
func (j *joinDebouncer) planned(now time.Time) {
	if !now.Before(j.until) {
		j.first = time.Time{}
	}
}

// maxListWait is how long rebalancing waits for the members to declare the same workloads.
const maxListWait = 30 * time.Second

// listWait delays rebalancing while the members declare different workloads. Replicas that poll a
// table see a change seconds apart, and a balance among their lists would soon be undone.
type listWait struct {
	since time.Time // when the lists began to differ; zero while they agree
}

// until returns the end of the wait, which may have passed.
func (w *listWait) until(listsDiffer bool, now time.Time) time.Time {
	if !listsDiffer {
		w.since = time.Time{}
		return time.Time{}
	}
	w.since = earliest(w.since, now)
	return w.since.Add(maxListWait)
}

// listsDiffer reports whether the members that accept work disagree about the list of workloads.
func (pi *planInput) listsDiffer() bool {
	if pi.problem.Can == nil { // they differ at most in weights or labels
		return false
	}
	first := ""
	for i, m := range pi.members.members {
		if !pi.problem.Instances[i].Eligible || m.CatalogHash == "" {
			continue
		}
		if first = cmp.Or(first, m.CatalogHash); m.CatalogHash != first {
			return true
		}
	}
	return false
}

// assignDelay decides which unowned workloads must wait, and for how long.
type assignDelay struct {
	cfg     Planning
	key     string    // of the planner lease
	began   time.Time // when the planner got that lease
	view    *fsm.View
	now     time.Time
	settled time.Time
	next    time.Time
	seen    map[uint64]firstSeen // by revision of the failure or loss of owner
	used    map[uint64]bool
}

type firstSeen struct {
	at     time.Time
	jitter float64
}

func newAssignDelay(cfg Planning, key string) assignDelay {
	return assignDelay{cfg: cfg, key: key, began: time.Now(), seen: make(map[uint64]firstSeen)}
}

func (ad *assignDelay) begin(v *fsm.View, now, settled time.Time) {
	ad.view, ad.now, ad.settled, ad.next = v, now, settled, time.Time{}
	ad.used = make(map[uint64]bool)
}

// end finishes a pass. It returns the time at which the first delay expires, or zero if no
// workload is waiting.
func (ad *assignDelay) end() time.Time {
	maps.DeleteFunc(ad.seen, func(revision uint64, _ firstSeen) bool { return !ad.used[revision] })
	return ad.next
}

// first returns the start of the delay for the log entry with the given revision and timestamp.
func (ad *assignDelay) first(revision uint64, stamp int64) firstSeen {
	ad.used[revision] = true
	s, known := ad.seen[revision]
	if !known {
		s = firstSeen{ad.now, rand.Float64()}
		// Time spent under earlier planners counts. If two leaders' clocks are far apart, the
		// delay ends early.
		if l, ok := ad.view.Lease(ad.key); ok && revision < l.AcquiredRevision {
			s.at = s.at.Add(-time.Duration(l.AcquiredAt - stamp).Abs())
		}
		ad.seen[revision] = s
	}
	return s
}

// until reports whether at is in the future and, if so, schedules a pass for then.
func (ad *assignDelay) until(at time.Time) bool {
	if !ad.now.Before(at) {
		return false
	}
	ad.next = earliest(ad.next, at)
	return true
}

func (ad *assignDelay) reason(w *fsm.Workload, pi *planInput) string {
	back := pi.members.returned(w.Last) != placement.None
	unreleased := w.Last == nil || orphaned(w.Last.Reason) && !back && !pi.members.outlasted(w.Last)
	returns := back && !pi.ignoresReturn(ad.cfg)
	if unreleased && ad.until(ad.settled) || !returns && ad.awaitsRestarts(w.Last, pi.members) {
		return "instances are still joining"
	}
	// A workload that has had an owner since its failure has already waited.
	if f := w.Failure; endedInFailure(w) && !pi.deployedSince(f) {
		s, tries := ad.first(f.Revision, f.At), f.Count
		if pi.hasAlternative(f.InstanceID, w.Spec) {
			tries--
		}
		if ad.until(s.at.Add(ad.cfg.Backoff.Delay(tries, s.jitter))) {
			return fmt.Sprintf("it failed %s, and will be retried after a backoff", times(f.Count))
		}
	}
	if l := w.Last; l != nil && !l.Client && orphaned(l.Reason) && !back && !endedInFailure(w) {
		grace := ad.cfg.RestartGrace
		if s, live := ad.view.NodeSession(l.NodeID); live && s.InstanceID != l.InstanceID && !s.Draining() && !s.Cordoned() {
			grace = max(grace, returnGrace)
		}
		if grace > 0 && ad.until(ad.first(l.Revision, l.At).at.Add(grace)) {
			return "its instance may come back"
		}
	}
	return ""
}

// deployedSince reports whether another version of the application has joined the group since a failure, or
// has replaced the one that failed. The backoff that one version has earned says nothing about another.
func (pi *planInput) deployedSince(f *fsm.Failure) bool {
	replaced := pi.members.eligible > 0
	for i, m := range pi.members.members {
		if !pi.problem.Instances[i].Eligible {
			continue
		}
		if !f.OtherVersion(pi.members.sessions[i]) {
			replaced = false
		} else if m.JoinedRevision > f.Revision {
			return true
		}
	}
	return replaced
}

// awaitsRestarts reports whether a workload waits because every member has joined since its last
// grant ended, and more may follow. A handover does not wait, nor does a cluster of one.
func (ad *assignDelay) awaitsRestarts(last *fsm.LastOwner, members *memberIndex) bool {
	end := ad.began.Add(2 * ad.cfg.Settle)
	allRestarted := last != nil && !last.Client && members.firstJoin > last.Revision
	if !allRestarted || !ad.now.Before(end) {
		return false
	}
	planner, ok := ad.view.Lease(ad.key)
	return ok && ad.view.KnowsOtherNode(planner.Who.NodeID) && ad.until(end)
}

func times(n int) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times in a row", n)
}
