package coord

import (
	"context"
	"log/slog"
	"time"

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
	due              time.Time // end of the wait for the changes since the last rebalancing, or zero
	unreported       time.Time // since when the group has loads that no member reports, or zero
}

// ready reports whether the wait after a change has just ended. Until then, it returns when it will.
func (t *loadTimer) ready(g *fsm.Group, now time.Time) (ended bool, due time.Time) {
	changed := g.LoadsRevision != t.revision || g.Inputs != t.inputs
	t.revision, t.inputs = g.LoadsRevision, g.Inputs
	if changed && t.due.IsZero() {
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
	ended, due := pl.loads.ready(pi.group, now)
	pl.needsBalance = pl.needsBalance || ended
	pi.problem.Rebalancing = pi.problem.Rebalancing || pl.rebalancing
	return !due.IsZero() && !pi.problem.Rebalancing, due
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
