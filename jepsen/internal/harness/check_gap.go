package harness

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const eventLeader = "leader.changed"

// faultRestart stops a node gracefully and starts it again.
const faultRestart = "restart"

// FaultDelay blocks one goroutine of a simulated node.
const FaultDelay = "delay"

// FaultDiskLow leaves a simulated node so little free space that it pauses its writes.
const FaultDiskLow = "disk-low"

// Gap is the time between two consecutive runs of a wanted key.
type Gap struct {
	Key      string
	Old, New Run
	// Reason is the end reason of the old grant in the log, such as released or crashed.
	Reason string
	// Cause is the fault that hit the old run's node. It is nil if there was none, or if there
	// were several and the length of the gap cannot be attributed.
	Cause *Window
	// Alone is set if no other fault was active, and the key was not withheld, since the cause
	// began or the old run stopped.
	Alone bool
	// Nobody is set if at some instant no node was eligible for the key.
	Nobody bool
	// Passed is when an intermediate grant that never ran was first observed, or 0.
	Passed time.Duration
	// Led is when a leader change before the next grant was first observed, or 0.
	Led time.Duration
	// Unplanned is when the lease of the group's dead planner expired, if that was before the
	// next grant, or else 0.
	Unplanned time.Duration
}

// Length returns how long the key did not run.
func (g *Gap) Length() time.Duration { return g.New.Start - g.Old.Stop }

// gaps returns the gaps of all wanted keys.
func (h *History) gaps() []Gap {
	h = h.indexed()
	type grant struct {
		key   string
		token uint64
	}
	reasons, next := map[grant]string{}, map[grant]Event{} // next: the following grant of the key
	last := map[string]uint64{}                            // latest token, by key
	expiries := map[string][]Event{}                       // by key
	var leaders []Event
	for _, e := range h.log() {
		switch e.Type {
		case eventEnded:
			reasons[grant{e.Key, e.Token}] = e.Reason
			if e.Reason == "expired" {
				expiries[e.Key] = append(expiries[e.Key], e)
			}
		case eventGranted:
			next[grant{e.Key, last[e.Key]}], last[e.Key] = e, e.Token
		case eventLeader:
			leaders = append(leaders, e)
		}
	}
	var all []Gap
	for _, key := range h.Meta.Bounds.Wanted {
		runs := h.runsOf(key)
		for i := 1; i < len(runs); i++ {
			g := Gap{Key: key, Old: runs[i-1], New: runs[i]}
			if g.Length() < 0 || g.Old.Token == g.New.Token {
				continue // checkOverlap reports overlaps, and a restart under one grant is not a handover
			}
			g.Reason = reasons[grant{key, g.Old.Token}]
			after := next[grant{key, g.Old.Token}]
			if after.Token != g.New.Token {
				g.Passed = after.At
			}
			h.findCause(&g)
			since := g.start()
			for _, e := range leaders {
				if e.At >= since && e.Revision < after.Revision {
					g.Led = max(g.Led, e.At)
				}
			}
			group, _, _ := strings.Cut(key, "/")
			for _, e := range expiries[fsm.PlannerKey(group)] {
				if e.At >= since && e.Revision < after.Revision {
					g.Unplanned = e.At
				}
			}
			all = append(all, g)
		}
	}
	return all
}

// end returns when the key had an owner again. If an intermediate owner never ran it, the
// bound applies to that owner's grant. How long that owner then held the key is subject only
// to the widest bound, in checkTakeOver.
func (g *Gap) end() time.Duration {
	if g.Passed != 0 {
		return min(g.Passed, g.New.Start)
	}
	return g.New.Start
}

// start returns when the cause began or the old run stopped, whichever is earlier.
func (g *Gap) start() time.Duration {
	if g.Cause != nil {
		return min(g.Cause.From, g.Old.Stop)
	}
	return g.Old.Stop
}

// findCause sets the Cause, Alone and Nobody fields of a gap. It ignores faults that ended
// more than a TTL and an election before the run stopped.
func (h *History) findCause(g *Gap) {
	near := h.Meta.Bounds.TTL + h.Meta.Bounds.Election
	var hit []*Window
	for i := range h.Windows {
		w := &h.Windows[i]
		if w.disturbs() && slices.Contains(w.Nodes, g.Old.Node) && w.From <= g.Old.Stop && w.To >= g.Old.Stop-near {
			hit = append(hit, w)
		}
	}
	if len(hit) == 1 {
		g.Cause = hit[0]
	}
	g.Alone = len(hit) <= 1
	for i := range h.Windows {
		w := &h.Windows[i]
		if w != g.Cause && (w.disturbs() || slices.Contains(w.Keys, g.Key)) && w.From <= g.end() && w.To >= g.start() {
			g.Alone = false
		}
	}
	g.Nobody = h.allHit(g.start(), g.end())
}

// allHit reports whether at some instant between from and until every node was under a fault
// or an operator action, for example one crashed while the others were drained or had left the
// group.
func (h *History) allHit(from, until time.Duration) bool {
	begins := []time.Duration{from}
	var active []*Window
	for i := range h.Windows {
		if w := &h.Windows[i]; w.From <= until && w.To >= from {
			begins, active = append(begins, w.From), append(active, w)
		}
	}
	return slices.ContainsFunc(begins, func(at time.Duration) bool {
		return at >= from && at <= until && !slices.ContainsFunc(h.Meta.Nodes, func(node string) bool {
			return !slices.ContainsFunc(active, func(w *Window) bool { return w.From <= at && w.To > at && slices.Contains(w.Nodes, node) })
		})
	})
}

// Pseudo-faults that cover the startup and the shutdown of the cluster.
const (
	FaultStart = "start"
	FaultEnd   = "end"
)

// isStartOrEnd reports whether w is FaultStart or FaultEnd.
func (w *Window) isStartOrEnd() bool { return w.Fault == FaultStart || w.Fault == FaultEnd }

// pauses reports whether the processes of w's nodes stand still.
func (w *Window) pauses() bool {
	return w.Fault == "pause" || w.Fault == faultShortPause || w.Fault == FaultStall
}

// disturbs reports whether w is a fault of the cluster, as opposed to an HTTP fault or an
// operator action that the cluster should carry out without delay.
func (w *Window) disturbs() bool {
	return !IsHTTPFault(w.Fault) && !slices.Contains([]string{faultDrain, faultCordon, faultKept, faultHang, FaultAway, FaultAbsent}, w.Fault)
}

const (
	kindHandOver = "hand-over"
	kindCrash    = "crash"
	kindRestart  = "restart"
	kindLost     = "lost"
)

// gapKind selects the bound that applies to a gap, by the end reason of the old grant.
type gapKind struct {
	name, what string
	reasons    []string
}

var gapKinds = []gapKind{
	{kindHandOver, "drain, deploy or rebalance: one commit after the old run stops", []string{"released", "moved", "closed"}},
	{kindCrash, "the process died and its guard survived: two commits, plus an election if it was the leader", []string{"crashed"}},
	{kindRestart, "the holder restarted on its data directory: its startup time, without a TTL", []string{"restarted"}},
	{kindLost, "the host died, was partitioned or was paused: a TTL and a commit, plus an election if it was the leader", []string{"expired"}},
}

func (g *Gap) kind() *gapKind {
	for i := range gapKinds {
		if slices.Contains(gapKinds[i].reasons, g.Reason) {
			return &gapKinds[i]
		}
	}
	return nil
}

// bound returns the maximum length of the gap and the instant from which it counts. ok is
// false if no specific bound applies.
func (g *Gap) bound(b Bounds) (from, most time.Duration, ok bool) {
	k := g.kind()
	if k == nil || !g.Alone || g.Nobody || g.Old.Own || g.New.Own {
		return 0, 0, false
	}
	most = b.Slack
	if g.Led > 0 {
		most += b.Election
	}
	// A dead planner names no successor, however the old run ended.
	placeable := max(g.Old.Stop, g.Unplanned)
	if k.name == kindHandOver {
		// A partitioned or paused node cannot hand over.
		return placeable, most, g.Cause == nil || g.Cause.Fault == faultRestart || g.Cause.Fault == faultStop
	}
	if g.Cause == nil || len(g.Cause.Nodes) > 1 {
		return 0, 0, false
	}
	if slices.Contains([]string{DiskSlow, faultFlapping, FaultDelay, faultThrottle, faultBusy}, g.Cause.Fault) { // the session may expire at any time during these
		return max(g.Old.Stop, g.Cause.To), most + b.TTL, g.Cause.To != Never
	}
	switch k.name {
	case kindCrash:
		return placeable, most, true
	case kindRestart:
		return max(placeable, g.Cause.To), most, g.Cause.To != Never
	}
	if g.Cause.Fault == FaultDisk || g.Cause.Fault == FaultDiskLow { // the node keeps renewing until a write needs space
		return max(g.Old.Stop, g.Led), most + b.TTL, true
	}
	return max(g.Cause.From, g.Led), most + b.TTL, true
}

// checkBounds checks that every gap with at most one cause is within the bound for its kind.
// Under several faults, checkTakeOver applies the widest bound.
func checkBounds(h *History) Verdict {
	var faults []string
	checked := 0
	for _, g := range h.gaps() {
		from, most, ok := g.bound(h.Meta.Bounds)
		if !ok {
			continue
		}
		checked++
		took := g.end() - from
		if took <= most {
			continue
		}
		cause := "no fault"
		if g.Cause != nil {
			cause = fmt.Sprintf("%s from %v until %v", cmp.Or(g.Cause.Text, g.Cause.Fault), g.Cause.From, g.Cause.To)
		}
		passed := ""
		if g.Passed != 0 {
			passed = fmt.Sprintf(" after an intermediate grant at %v", g.Passed)
		}
		faults = append(faults, fmt.Sprintf("%s: token %d in %s stopped at %v (%s), token %d in %s started at %v%s: %v counted from %v, the bound is %v (%s; %s)",
			g.Key, g.Old.Token, g.Old.Proc, g.Old.Stop, g.Reason, g.New.Token, g.New.Proc, g.New.Start, passed, took, from, most, g.kind().name, cause))
	}
	return NewVerdict(CheckBounds, checked, faults)
}
