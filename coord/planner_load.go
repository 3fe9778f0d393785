package coord

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

const (
	// loadDelay is how long the planner waits after a change before it evens out measured loads. The
	// other members report their parts of a shift meanwhile, and a replacement joins in a deploy.
	loadDelay = 30 * time.Second
	// loadMemory is how long loads are kept while no member reports any, as after a rollback.
	loadMemory = 10 * time.Minute
)

// loadTimer decides when a group with measured loads is rebalanced.
type loadTimer struct {
	revision, inputs uint64    // of the group, as last seen
	eligible         int       // members, as last seen
	due              time.Time // end of the wait for the changes since the last rebalancing, or zero
	unreported       time.Time // since when the group has loads that no member reports, or zero
}

// ready reports whether the wait after a change has just ended. Until then, it returns when it will.
// Only a member that leaves extends the wait.
func (t *loadTimer) ready(g *fsm.Group, eligible int, now time.Time) (ended bool, due time.Time) {
	changed, left := g.LoadsRevision != t.revision || g.Inputs != t.inputs, eligible < t.eligible
	t.revision, t.inputs, t.eligible = g.LoadsRevision, g.Inputs, eligible
	if changed && t.due.IsZero() || left {
		t.due = now.Add(loadDelay)
	}
	if !t.due.IsZero() && !now.Before(t.due) {
		t.due = time.Time{}
		return true, t.due
	}
	return false, t.due
}

// waitsForLoads reports whether rebalancing must wait, and when to ask again. A new member gets its
// share at once, and a rebalancing that has begun continues.
func (pl *plannerLoop) waitsForLoads(pi *planInput, now time.Time) (waits bool, next time.Time) {
	if !pi.measured {
		return false, time.Time{}
	}
	ended, due := pl.loads.ready(pi.group, pi.members.eligible, now)
	pl.needsBalance = pl.needsBalance || ended
	continues := pl.deferred.apply(pi)
	return !due.IsZero() && !continues && !pi.problem.Joined, due
}

// deferredMoves holds the rest of a rebalancing of measured loads whose moves were limited. Some moves
// help only together with others, so plans that began anew each time could undo each other forever.
type deferredMoves struct {
	to               map[string]string // instance ID, by workload
	revision, inputs uint64            // of the group's loads and inputs, when they were planned
}

func deferMoves(pi *planInput, moves []placement.Move) deferredMoves {
	d := deferredMoves{make(map[string]string, len(moves)), pi.group.LoadsRevision, pi.group.Inputs}
	for _, m := range moves {
		d.to[pi.problem.Workloads[m.Workload].Key] = pi.id(m.To)
	}
	return d
}

// apply shows the moves to the assigner as if they were made, unless the group has changed. It reports
// whether there are any.
func (d deferredMoves) apply(pi *planInput) bool {
	if len(d.to) == 0 {
		return false
	}
	p := &pi.problem
	if d.revision == pi.group.LoadsRevision && d.inputs == pi.group.Inputs {
		p.Joined = false
		for w, info := range p.Workloads {
			if id, ok := d.to[info.Key]; ok {
				p.Current[w] = pi.members.at(id)
			}
		}
	}
	return true
}

// forgetLoads deletes the group's loads once no member has reported for loadMemory. It returns when it
// must be called again, or zero.
func (pl *plannerLoop) forgetLoads(ctx context.Context, g *fsm.Group, now time.Time) time.Time {
	t := &pl.loads
	if g.LoadsRevision == 0 || g.HasReporter() {
		t.unreported = time.Time{}
		return time.Time{}
	}
	t.unreported = earliest(t.unreported, now)
	if at := t.unreported.Add(loadMemory); now.Before(at) {
		return at
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if _, err := pl.c.Submit(ctx, &fsm.ForgetLoads{Group: g.Name}); err != nil {
		pl.log.Debug("cannot forget the loads; retrying", slog.Any("error", err))
	}
	return now.Add(recheckInterval)
}
