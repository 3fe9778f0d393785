package rivals

import (
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// The limits of Step.
const (
	minStep = 2 * time.Second
	maxStep = time.Minute
)

// HasState reports whether v has checkpoints, Once records, paused singletons or workers.
func HasState(v *fsm.View) bool {
	for c := range v.Checkpoints("", "") {
		if !strings.HasPrefix(c.Key, "miw/") { // a planner's can be lost
			return true
		}
	}
	for range v.PausedSingletons() {
		return true
	}
	return v.WorkerCount() > 0
}

// HasGranted reports whether the cluster has ever granted a lease.
func HasGranted(v *fsm.View) bool {
	return v.LeaseCount() > 0 || len(v.History(fsm.HistoryQuery{Limit: 1})) > 0
}

// Step returns the amount by which the time that a cluster has served grows next. It grows in steps
// so that two rivals compare the same numbers, whenever each of them reads those.
func Step(served time.Duration) time.Duration {
	return min(max(served/4, minStep), maxStep).Truncate(time.Second)
}

// EstimateServed derives from its events how long a cluster has served that has not counted that
// time. It omits the interval before each election, in which the cluster may have been down.
func EstimateServed(v *fsm.View) time.Duration {
	if !HasGranted(v) {
		return 0
	}
	var served float64
	var previous int64
	events, _ := v.Events(fsm.EventID{})
	for e := range events {
		if previous != 0 && e.Type != fsm.EventLeaderChanged {
			served += float64(e.At - previous)
		}
		previous = e.At
	}
	if _, complete := v.Events(fsm.EventID{Revision: 1}); !complete { // assume that the evicted events came at the same rate
		served *= float64(v.Revision()) / float64(v.Revision()-v.OldestEvent().Revision+1)
	}
	const limit = 10 * 365 * 24 * time.Hour
	return time.Duration(min(max(served, 0), float64(limit))).Truncate(minStep)
}
