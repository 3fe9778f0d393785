package gossip

import (
	"slices"
	"time"
)

const (
	// lagGrace is how long an entry may take to reach a replica before it counts as lag.
	lagGrace = time.Second
	// lagWindow is how long a reported revision is used to measure the lag of other replicas.
	lagWindow = 5 * time.Second
)

// recentRevisions holds the revisions that replicas, this node's among them, have reported
// within lagWindow. Each was committed by the time it was reported.
type recentRevisions []reportedRevision

type reportedRevision struct {
	at       time.Time
	revision uint64
	current  bool
}

// add records a report and drops those that have left the window.
func (rs recentRevisions) add(r Report, now time.Time) recentRevisions {
	rs = slices.DeleteFunc(rs, func(old reportedRevision) bool { return now.Sub(old.at) > lagWindow })
	return append(rs, reportedRevision{now, r.Revision, r.Current})
}

// status measures a report that was just made against the highest revision that any replica
// had lagGrace earlier. The lag is known only if a leader has confirmed one of the replicas
// involved: those that are cut off together agree with each other, however far behind they are.
func (rs recentRevisions) status(r Report, now time.Time) Status {
	highest, known := r.Revision, r.Current
	for _, earlier := range rs {
		if age := now.Sub(earlier.at); age >= lagGrace && age <= lagWindow {
			highest, known = max(highest, earlier.revision), known || earlier.current
		}
	}
	if !known {
		return Status{Report: r, at: now}
	}
	return Status{Report: r, Lag: highest - r.Revision, LagKnown: true, at: now}
}
