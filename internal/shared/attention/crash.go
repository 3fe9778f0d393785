package attention

import (
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// minCrashes is how many holders of a key must die in a row before it is listed.
	minCrashes = 3
	// crashMemory is how long the count is kept for a key without a holder. It exceeds the five
	// minutes that Kubernetes may wait before it restarts a process.
	crashMemory = 10 * time.Minute
)

// crashWatch finds the keys whose holders keep dying. Such work records no failure, and may be
// granted again too soon to count as unowned. A key is followed from its first crash.
type crashWatch map[string]*crashes

// crashes is a series of grants of one key that ended with the death of the holder. All but the
// first were shorter than recoveredAfter.
type crashes struct {
	count    int
	last     fsm.Event     // the latest death
	changed  time.Duration // of the latest grant or end, on the monotonic clock
	held     bool
	workload bool // a group granted the key
}

// over reports whether the series has ended by the given time.
func (c *crashes) over(now time.Duration) bool {
	return c.held && now-c.changed >= recoveredAfter || now-c.changed >= crashMemory
}

// note reads an event that happened at the given time on the monotonic clock.
func (w crashWatch) note(e *fsm.Event, at time.Duration) {
	c := w[e.Key]
	if c != nil && c.over(at) {
		delete(w, e.Key)
		c = nil
	}
	ended := e.Type == fsm.EventLeaseEnded
	switch {
	case ended && e.EndReason.Died():
		if c == nil {
			// A schedule holds its lease between runs too, and records the runs that it loses.
			if len(w) >= maxKeys || strings.HasPrefix(e.Key, "miw/") || strings.HasPrefix(e.Key, fsm.SchedulesGroup+"/") {
				return
			}
			c = new(crashes)
			w[e.Key] = c
		}
		c.count++
		c.last, c.held, c.changed = *e, false, at
	case c == nil:
	case ended && e.EndReason == fsm.EndMoved: // a group rebalances whenever a crashed member returns
		c.held, c.changed = false, at
	case ended, e.Type == fsm.EventWorkloadPaused: // a resume clears its failures
		delete(w, e.Key)
	case e.Type == fsm.EventLeaseGranted:
		c.held, c.changed = true, at
	case e.Type == fsm.EventWorkloadAssigned, e.Type == fsm.EventWorkloadMoved:
		c.workload = true
	}
}

// findings returns the current findings, and forgets the series that have ended.
func (w crashWatch) findings(v *fsm.View, now time.Duration) (all []Finding) {
	full, search := len(w) >= maxKeys, v.CrashSearch()
	for key, c := range w {
		recent := now-c.changed < recoveredAfter
		// Other work has run at each of these deaths, and is the likelier cause.
		cleared := search != nil && search.Deaths >= c.count && search.Deaths >= minCrashes && !search.Suspects(key)
		if c.over(now) || full && !recent || cleared || !c.workload && pausedSingleton(v, key) {
			delete(w, key)
		} else if recent && c.count >= minCrashes && (!c.workload || shouldRun(v, key)) {
			detail := fmt.Sprintf("its holder crashed or lost its session %d times in a row, last on %s", c.count, nameOf(c.last.Who))
			all = append(all, Finding{Kind: Failing, Key: key, Detail: detail, At: c.last.At})
		}
	}
	return all
}

// shouldRun reports whether key belongs to a workload that is wanted and not paused.
func shouldRun(v *fsm.View, key string) bool {
	name, workload, _ := strings.Cut(key, "/")
	g, ok := v.Group(name)
	if !ok {
		return false
	}
	w, ok := g.Workload(workload)
	return ok && w.Pause == nil
}

// CrashHold describes the hold of a workload that kills its process, or the wait that follows the hold.
// It returns "" for any other workload.
func CrashHold(v *fsm.View, w *fsm.Workload) string {
	if hold := w.CrashHold(); hold != nil {
		until := time.Unix(0, hold.At).Add(hold.ExpiresIn).UTC().Format(time.RFC3339)
		return fmt.Sprintf("it is held back until %s, because %s; miwnode resume ends the wait", until, hold.Reason)
	}
	if search := v.CrashSearch(); w.Pause == nil && search.Waits() && search.Culprit == w.LeaseKey {
		return fmt.Sprintf("it has killed its process %d times, so it waits for up to %v while a voter is down and one more death would cost the quorum; miwnode resume ends the wait",
			search.Deaths, search.WaitLimit())
	}
	return ""
}
