package rivals

import (
	"cmp"
	"math"
	"slices"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// Timeline says when a cluster of ephemeral replicas has served.
type Timeline = nodepb.Timeline

// replaces reports whether a has taken the place of b and has state of its own: both are ephemeral,
// and the replicas of b had stopped when a began. That no longer holds once b has resumed while a
// was down, because b then has the later writes.
func replaces(a, b *State) bool {
	ta, tb := a.Timeline, b.Timeline
	if !a.HasState || ta == nil || tb == nil {
		return false
	}
	return ta.BeganMs > tb.BeganMs && downAt(tb, ta.BeganMs) && !downAt(ta, tb.ResumedMs)
}

// downAt reports whether the latest outage of t includes the time ms, which may be 0 for none.
func downAt(t *Timeline, ms int64) bool {
	return t.StoppedMs != 0 && t.StoppedMs < ms && ms < cmp.Or(t.ResumedMs, math.MaxInt64)
}

// mergeTimelines combines what several nodes know about their cluster. An outage that has not ended is
// only that of a node, unless all report one.
func mergeTimelines(all []*Timeline) *Timeline {
	if len(all) == 0 || slices.Contains(all, nil) {
		return nil
	}
	isUp := func(t *Timeline) bool { return t.StoppedMs == 0 || t.ResumedMs != 0 }
	return slices.MaxFunc(all, func(a, b *Timeline) int {
		return cmp.Or(prefer(isUp(a), isUp(b)), cmp.Compare(a.StoppedMs, b.StoppedMs))
	})
}
