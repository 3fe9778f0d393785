package coord

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Planning configures how an instance plans a group while it is the group's planner. Zero
// fields use their defaults.
type Planning struct {
	// Settle is how long the planner waits for further instances after one has joined, before
	// it assigns new workloads and rebalances. Further joins extend the wait to at most four
	// times Settle. After a restart of all instances, it waits two times Settle from its own start,
	// except in a cluster of one node. Defaults to 250 ms; a negative value disables the wait.
	Settle time.Duration
	// CoolDown is the minimum interval between two rebalancing plans. It does not delay
	// workloads that have no owner or must move. Defaults to 1 s; a negative value disables
	// it.
	CoolDown time.Duration
	// RestartGrace is how long the workloads of a dead instance wait for its node to restart
	// before they are reassigned. Defaults to 0. Regardless of this setting, the planner waits
	// up to 5 s for a node that has restarted but has not yet rejoined the group.
	RestartGrace time.Duration
	// Backoff is the delay before a failed workload is assigned again. The first failure is
	// retried immediately if another instance can take the workload. Loads that a failure has made
	// uneven are rebalanced once the workload has run for eleven times Backoff.Max.
	Backoff Backoff
}

// Defaults of Planning.
const (
	defaultSettle   = 250 * time.Millisecond
	defaultCoolDown = time.Second
)

// returnGrace is how long a restarted node has to rejoin the group.
const returnGrace = 5 * time.Second

// Validate returns all errors in p, joined.
func (p Planning) Validate() error {
	return errors.Join(notNegative("RestartGrace", p.RestartGrace), p.Backoff.Validate())
}

func (p Planning) withDefaults() Planning {
	p.Settle = max(0, cmp.Or(p.Settle, defaultSettle))
	p.CoolDown = max(0, cmp.Or(p.CoolDown, defaultCoolDown))
	p.Backoff = p.Backoff.withDefaults()
	return p
}

// PlannerStatus is a snapshot of one instance's role in planning a group.
type PlannerStatus struct {
	Group   string
	Leading bool      // this instance is the group's planner
	Token   uint64    // token of the planner lease; 0 unless Leading
	Plans   int       // plans made by this instance
	Placed  int       // workloads assigned by those plans
	Last    time.Time // time of the last plan
	Waiting int       // workloads that had to wait in the last pass
	Later   int       // deferred rebalancing moves
	// Error is the reason why planning is failing, or "". The last valid plan stays in effect
	// meanwhile.
	Error string
}

// planner plans one group while it holds the group's planner lease.
type planner struct {
	c        Cluster
	group    string
	assigner func() placement.Assigner // the program's Assigner; a nil result uses the group's settings
	cfg      Planning
	log      *slog.Logger
	passes   chan struct{} // if not nil, a semaphore that limits the concurrent passes of several planners

	mu     sync.Mutex
	status PlannerStatus
}

func newPlanner(c Cluster, group string, a func() placement.Assigner, cfg Planning, log *slog.Logger) *planner {
	return &planner{c: c, group: group, assigner: a, cfg: cfg.withDefaults(), log: log, status: PlannerStatus{Group: group}}
}

// runner returns the Runner that competes for the planner lease. Planning is an ordinary
// singleton.
func (p *planner) runner() *Runner {
	cfg := RunnerConfig{Name: "planner of " + p.group, Logger: p.log, RestartDelay: -1, Backoff: Backoff{Max: 5 * time.Second}}
	cfg.Drain.Resume = true
	// fsm rejects a plan with a stale token, so a slow plan under a lost lease is no reason to
	// exit the process.
	cfg.Stuck.WhenLost = PolicyReport
	return newRunner(p.c, fsm.PlannerKey(p.group), p.work, cfg.withDefaults(p.c, fsm.PlannerKey(p.group)))
}

func (p *planner) set(change func(*PlannerStatus)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.status)
}

func (p *planner) state() PlannerStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status
}

// errNotCandidate means that this instance may not plan. A planner must be a member of the
// group or, if no member can plan, a node.
var errNotCandidate = errors.New("this instance may not plan for the group: it is not a member")

// candidateGrace is how long a new holder of the planner lease may wait for its join to take
// effect.
const candidateGrace = 2 * time.Second

// work plans until the lease ends or the instance starts draining.
func (p *planner) work(ctx context.Context, l *Lease) error {
	wake, unwatch := p.c.Watch(fsm.GroupTopic(p.group))
	defer unwatch()
	pl := newPlannerLoop(p, l)
	p.set(func(s *PlannerStatus) { s.Leading, s.Token, s.Error = true, l.Token(), "" })
	defer p.set(func(s *PlannerStatus) { s.Leading, s.Token, s.Waiting, s.Later, s.Error = false, 0, 0, 0, "" })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-l.Draining():
			return nil
		case <-ctx.Done():
			return nil
		case <-wake:
		case <-timer.C:
		}
		next, err := pl.step(ctx)
		if err != nil {
			return err
		}
		timer.Stop()
		if !next.IsZero() {
			timer.Reset(time.Until(next))
		}
	}
}

// recheckInterval is the longest time from a plan to the next pass.
const recheckInterval = 5 * time.Second

// plannerLoop is the state of a planner under one grant. Only the goroutine that runs
// planner.work may access it.
type plannerLoop struct {
	*planner
	lease *Lease
	began time.Time

	planAt       time.Time // earliest time of the next pass
	urgentAt     time.Time // replaces planAt when a workload loses its owner
	checked      uint64    // revision up to which such losses are known
	balanceAt    time.Time // earliest time of the next rebalancing
	pace         planPace
	joined       joinDebouncer
	lists        listWait
	delay        assignDelay
	failures     failureTracker
	probation    probation
	recoveries   recoveries
	loads        loadPlanning
	search       searchTimer
	needsBalance bool // rebalance even if the group's inputs have not changed
	fault        planFault
}

func newPlannerLoop(p *planner, l *Lease) *plannerLoop {
	return &plannerLoop{planner: p, lease: l, began: time.Now(), delay: newAssignDelay(p.cfg, l.Key()), failures: make(failureTracker), probation: make(probation)}
}

// step makes one planning pass if one is due. It returns the time at which it must be called
// again even if nothing changes, or zero if there is none.
func (pl *plannerLoop) step(ctx context.Context) (next time.Time, err error) {
	now := time.Now()
	if now.Before(pl.planAt) && pl.urgentAt.Before(pl.planAt) {
		v := pl.c.View()
		if lostOwner(v, pl.group, pl.checked) {
			pl.planAt = pl.urgentAt
		}
		pl.checked = v.Revision()
	}
	if now.Before(pl.planAt) {
		return pl.planAt, nil
	}
	if pl.passes != nil {
		select {
		case pl.passes <- struct{}{}:
			defer func() { <-pl.passes }()
		case <-ctx.Done():
			return time.Time{}, nil
		}
		now = time.Now()
	}
	v := pl.c.View()
	g, known := v.Group(pl.group)
	self, live := v.Session(pl.lease.session.ID())
	if !known || !live || !g.MayPlan(self) {
		if now.Sub(pl.began) < candidateGrace {
			return pl.began.Add(candidateGrace), nil
		}
		return time.Time{}, errNotCandidate
	}
	pl.began = now.Add(-candidateGrace) // the grace period ends once the instance is a candidate

	pl.checked = v.Revision()
	next = pl.plan(ctx, v, g, now)
	if !next.IsZero() && next.Before(pl.planAt) {
		next = pl.planAt
	}
	return next, nil
}

// plan computes a plan for the group in v and proposes it.
func (pl *plannerLoop) plan(ctx context.Context, v *fsm.View, g *fsm.Group, now time.Time) (next time.Time) {
	if pl.fault.backingOff(now, g.Inputs) {
		return pl.fault.until
	}
	var grantedAt int64
	if l, ok := v.Lease(pl.lease.Key()); ok {
		grantedAt = l.AcquiredAt
	}
	settled := pl.joined.settled(g, pl.cfg.Settle, now, grantedAt)
	pl.delay.begin(v, now, settled)
	pi := newPlanInput(v, g, pl.delay.reason)
	next = pl.delay.end()
	if pi.ignoresReturn(pl.cfg) && len(pi.leases) == 1 && pi.leases[0] == nil {
		pi.problem.Current[0] = placement.None
	}
	defer func() { // the plan is more urgent
		next = earliest(next, earliest(pl.forgetFailures(ctx, v, pi, now), pl.forgetLoads(ctx, g, now)))
	}()
	next = earliest(next, pl.followSearch(ctx, v, pi, now))
	pl.failures.apply(pi)
	recovered, probationEnd := pl.probation.apply(pi, now, probationFactor*pl.cfg.Backoff.Max)
	waits, loadsDue := pl.waitsForLoads(pi, now)
	next = earliest(next, earliest(probationEnd, loadsDue))
	if until := pl.lists.until(pi.listsDiffer(), now); now.Before(until) {
		waits, next = true, earliest(next, until)
	}

	// An operator's move stays until an input of balancing changes. Failures change no input,
	// but leave the loads uneven.
	pl.needsBalance = pl.needsBalance || recovered || pi.unprepared > 0
	seeks := g.Inputs != g.PlannedInputs || pl.needsBalance
	limits := noBalance
	if seeks && !waits && !now.Before(settled) && !now.Before(pl.balanceAt) {
		limits = placement.MoveLimits{Most: g.Settings.MaxMoves, UnderWay: pi.underWay}
	}
	assigner, err := assignerFor(g.Settings, pl.assigner())
	var moves, later []placement.Move
	if err == nil {
		moves, later, err = pi.moves(assigner, limits)
	}
	if err != nil {
		pl.planAt = now.Add(minPlanInterval)
		pl.urgentAt = pl.planAt
		pl.reportFault(ctx, err, now, g.Inputs)
		return earliest(next, pl.fault.until)
	}
	pl.planAt, pl.urgentAt = pl.pace.next(now, time.Now())
	pl.clearFault(ctx)
	pl.set(func(s *PlannerStatus) { s.Waiting, s.Later = len(pi.waiting), len(later) })

	whole := len(later) == 0 && !now.Before(settled)
	marks := whole && g.Inputs != g.PlannedInputs
	parts := proposals(g, pi, pl.lease.Token(), moves, !whole)
	if len(parts[0].Assignments) > 0 || marks && !now.Before(pl.balanceAt) {
		if !pl.propose(ctx, parts, now, g.Inputs) {
			if len(moves) > 0 && moves[0].Cause == placement.CauseOwnerless {
				pl.planAt = pl.urgentAt
			}
			return earliest(next, now.Add(pl.c.Holder().Timing.RenewInterval/2))
		}
		if whole || slices.ContainsFunc(moves, func(m placement.Move) bool { return m.Cause == placement.CauseRebalance }) {
			pl.balanceAt = now.Add(pl.cfg.CoolDown)
		}
		marks = false
		// A full state skips grants, and nothing wakes the planner when there is room again.
		next = earliest(next, now.Add(recheckInterval))
	}
	pl.joined.planned(now)
	next = earliest(next, pl.loads.record(pi, moves, later, limits != noBalance))
	pl.storeHomes(ctx)
	pl.needsBalance = pi.unprepared > 0 || pl.needsBalance && len(later) > 0
	if len(later) == 0 && pl.probation.prune(now) {
		// The loads may still be uneven if only a recovered workload could even them out.
		pl.needsBalance, next = true, earliest(next, pl.planAt)
	}
	if now.Before(settled) {
		next = earliest(next, settled)
	}
	if seeks && (marks || len(later) > 0) && now.Before(pl.balanceAt) {
		next = earliest(next, pl.balanceAt)
	}
	return next
}

func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// propose submits the parts of a plan in order and reports whether all were applied. A
// rejection is normal: the group has changed, and that change wakes the planner.
func (pl *plannerLoop) propose(ctx context.Context, parts []*fsm.PlanGroup, now time.Time, inputs uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	placed := 0
	for _, part := range parts {
		res, err := pl.c.Submit(ctx, part)
		if err == nil {
			err = fsm.ResultErr(res)
		}
		switch {
		case err == nil:
			placed += int(res.Total)
			continue
		case errors.Is(err, fsm.ErrInvalidArgument):
			pl.reportFault(ctx, err, now, inputs)
		default:
			pl.log.Debug("plan not applied; replanning", slog.Any("error", err))
		}
		return false
	}
	pl.set(func(s *PlannerStatus) { s.Plans, s.Placed, s.Last = s.Plans+1, s.Placed+placed, now })
	if placed > 0 {
		pl.log.Debug("group planned", slog.Int("placed", placed), slog.Uint64("inputs", inputs))
	}
	return true
}

// Outcomes that a planner records in the job named after its lease, where every node can read
// them. They are stored in the replicated state.
const (
	outcomeNoPlan = attention.OutcomeNoPlan
	outcomePlans  = "plans_again"
)

// record records a planning outcome. It is informational, so errors are only logged.
func (pl *plannerLoop) record(ctx context.Context, outcome, detail string) {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if _, err := Record(ctx, pl.c, Execution{Lease: pl.lease, Outcome: outcome, Detail: detail}); err != nil {
		pl.log.Debug("cannot record planner outcome", slog.String("outcome", outcome), slog.Any("error", err))
	}
}

// reportFault notes a planning error and starts the backoff. It logs and records the error
// only if it differs from the previous one.
func (pl *plannerLoop) reportFault(ctx context.Context, err error, now time.Time, inputs uint64) {
	reported := pl.fault.text == err.Error()
	pl.fault.failed(err, now, inputs)
	pl.set(func(s *PlannerStatus) { s.Error = err.Error() })
	if reported {
		return
	}
	attrs := []any{slog.Any("error", err)}
	if p, ok := errors.AsType[*PanicError](err); ok {
		attrs = append(attrs, slog.String("stack", string(p.Stack)))
	}
	pl.log.Error("planning failed; the last valid plan stays in effect", attrs...)
	pl.record(ctx, outcomeNoPlan, err.Error())
}

// clearFault reports that planning works again after an error.
func (pl *plannerLoop) clearFault(ctx context.Context) {
	if pl.fault.text == "" {
		return
	}
	pl.fault = planFault{}
	pl.set(func(s *PlannerStatus) { s.Error = "" })
	pl.log.Info("planning recovered")
	pl.record(ctx, outcomePlans, "")
}

// planFault is the current planning error and its backoff.
type planFault struct {
	text   string
	inputs uint64
	times  int
	until  time.Time
}

func (f *planFault) failed(err error, now time.Time, inputs uint64) {
	f.text, f.inputs = err.Error(), inputs
	f.times++
	f.until = now.Add(Backoff{}.Delay(f.times, rand.Float64()))
}

// backingOff reports whether the inputs are unchanged and the backoff has not expired.
func (f *planFault) backingOff(now time.Time, inputs uint64) bool {
	return f.text != "" && f.inputs == inputs && now.Before(f.until)
}

// proposals encodes a plan as one command, or as several if it is too large for one.
func proposals(g *fsm.Group, pi *planInput, token uint64, moves []placement.Move, more bool) []*fsm.PlanGroup {
	var parts []*fsm.PlanGroup
	var instances, reasons map[string]uint32
	size := 0
	begin := func() {
		parts = append(parts, &fsm.PlanGroup{Group: g.Name, Inputs: g.Inputs, PlannerToken: token, More: true})
		instances, reasons, size = make(map[string]uint32), make(map[string]uint32), 0
	}
	begin()
	for _, m := range moves {
		if m.To == placement.None {
			continue // fsm tells the owner to stop; a later plan assigns it
		}
		if size > fsm.MaxCommandBytes*3/4 || len(reasons) >= maxReasons {
			begin()
		}
		part := parts[len(parts)-1]
		key, id := pi.problem.Workloads[m.Workload].Key, pi.problem.Instances[m.To].ID
		i, known := instances[id]
		if !known {
			i = uint32(len(part.Instances))
			instances[id] = i
			part.Instances = append(part.Instances, id)
			size += len(id) + 8
		}
		reason := reasonOf(m)
		n, known := reasons[reason]
		if !known {
			part.Reasons = append(part.Reasons, reason)
			n = uint32(len(part.Reasons))
			reasons[reason] = n
			size += len(reason) + 8
		}
		part.Assignments = append(part.Assignments, &fsm.Assignment{Workload: key, Instance: i, Reason: n})
		size += len(key) + 16
	}
	parts[len(parts)-1].More = more
	return parts
}

// maxReasons is the maximum number of distinct reasons in one command.
const maxReasons = 500

// reasonOf returns the reason to store in the replicated state. It drops the target-specific
// part, so that many moves share one string.
func reasonOf(m placement.Move) string {
	reason := m.Because
	if m.Cause != placement.CauseRebalance {
		reason, _, _ = strings.Cut(reason, ", and ")
	}
	return fsm.Clip(reason, fsm.MaxReasonBytes)
}
