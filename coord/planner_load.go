package coord

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/miwnode/miwnode/coord/internal/balance"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// loadMemory is how long loads are kept while no member reports any, as after a rollback.
const loadMemory = meter.Lifetime * time.Second

// loadPlanning is the planner's state for a group with measured loads.
type loadPlanning struct {
	history          balance.History
	input            balance.Input // of the current pass
	revision, inputs uint64        // of the group's loads and inputs, as last seen
	eligible         int           // members, as last seen
	joined           bool          // a member has joined or has become eligible, and has yet to get its share
	unreported       time.Time     // since when the group has loads that no member reports, or zero
	// deferred holds the rest of a rebalancing whose moves were limited: an instance ID by workload. Some
	// moves help only together with others, so they are planned once.
	deferred map[string]string
}

// waitsForLoads adds the history of the loads to the problem. It reports whether rebalancing must wait,
// and when to ask again. A new member gets its share at once, and a rebalancing that has begun continues.
func (pl *plannerLoop) waitsForLoads(pi *planInput, now time.Time) (waits bool, next time.Time) {
	l, g := &pl.loads, pi.group
	if !pi.usesLoads() {
		*l = loadPlanning{unreported: l.unreported}
		return false, time.Time{}
	}
	if l.revision == 0 {
		l.history = balance.NewHistory(storedHomes(pl.c.View(), pl.group))
	}
	becameEligible := l.eligible > 0 && pi.members.eligible > l.eligible
	l.joined = l.joined || becameEligible || pi.members.lastJoin > g.PlannedRevision && len(l.deferred) == 0
	continues := len(l.deferred) > 0
	if g.Inputs != l.inputs {
		l.deferred = nil
	}
	for w, info := range pi.problem.Workloads {
		if id, ok := l.deferred[info.Key]; ok && pi.owners[w] != placement.None {
			pi.problem.Current[w] = pi.members.at(id)
		}
	}
	l.input = balance.Input{Now: now, Changed: g.LoadsRevision != l.revision || g.Inputs != l.inputs, Joined: l.joined, Bursty: balance.IsBursty(g)}
	step := l.history.Prepare(&pi.problem, l.input)
	l.revision, l.inputs, l.eligible = g.LoadsRevision, g.Inputs, pi.members.eligible
	for _, id := range step.Behind {
		pl.log.Info("a member reports less load than expected, and may be unable to keep up; it gets only its share by weight", slog.String("member", id))
	}
	pl.needsBalance = pl.needsBalance || step.Review
	return step.Wait && !continues, step.Next
}

// record notes a plan that has been applied. The later moves count only if it was a rebalancing. It
// returns when the group must be planned again, or zero.
func (l *loadPlanning) record(pi *planInput, moves, later []placement.Move, rebalanced bool) time.Time {
	if !pi.usesLoads() {
		return time.Time{}
	}
	planned := l.deferred
	if rebalanced {
		moves = slices.Concat(moves, later)
		l.deferred, l.joined = make(map[string]string, len(later)), false
		for _, m := range later {
			l.deferred[pi.problem.Workloads[m.Workload].Key] = pi.id(m.To)
		}
	}
	moves = slices.DeleteFunc(slices.Clone(moves), func(m placement.Move) bool {
		return planned[pi.problem.Workloads[m.Workload].Key] == pi.id(m.To)
	})
	return l.history.Record(&pi.problem, l.input, moves)
}

// storedHomes returns the checkpoint of a group's planner, or nil.
func storedHomes(v *fsm.View, group string) []byte {
	if c, ok := v.Checkpoint(fsm.PlannerKey(group)); ok {
		return c.Value
	}
	return nil
}

// storeHomes keeps the homes of the workloads for the next planner, which could otherwise not undo a move.
func (pl *plannerLoop) storeHomes(ctx context.Context) {
	v, homes := pl.c.View(), pl.loads.history.Homes()
	if v.Cluster().Version < stateversion.PlannerCheckpoint || bytes.Equal(homes, storedHomes(v, pl.group)) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if err := pl.lease.checkpoint(ctx, homes, homes == nil); err != nil {
		pl.log.Debug("cannot store the homes of the workloads; retrying after the next plan", slog.Any("error", err))
	}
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
