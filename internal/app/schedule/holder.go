package schedule

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// resubmitDelay is the pause after a command could not be proposed or was refused.
	resubmitDelay = time.Second
	// maxRefusals is how many refusals in a row make a holder give up. After the clocks were set,
	// the holder and the leader can disagree about the time until both have compared them.
	maxRefusals = 5
)

// holder serves one schedule under one grant of its lease.
type holder struct {
	*Scheduler
	planInput
	stopped <-chan struct{} // closed when the Scheduler is asked to stop
	lease   *coord.Lease
	log     *slog.Logger
	started uint64    // Job.Total of the last started run, so that no run starts twice
	since   time.Time // adopted, on the monotonic clock
	ran     bool      // a run has started under this grant
	failing bool      // the last one failed
	behind  bool      // the warning about a cursor in the future has been logged
	ticket  *ticket   // nil unless it has a slot or waits for one
}

// hold is the workload function of a schedule. It returns nil when it is asked to stop. An
// error makes the planner try another instance.
func (s *Scheduler) hold(ctx context.Context, w coord.Workload, l *coord.Lease, stopped <-chan struct{}) error {
	h := &holder{Scheduler: s, stopped: stopped, lease: l, log: s.log.With("schedule", w.Key)}
	h.token, h.adopted, h.since = l.Token(), s.clock(), time.Now()
	st, _ := Describe(s.c.View(), w.Key)
	// The end of a lost run is that of its lease, and the run may have stopped long before.
	if st.Last != nil && st.Last.Outcome != fsm.OutcomeLost {
		h.lastEnd = time.Unix(0, min(st.Last.EndedAt, h.adopted.UnixNano()))
	}
	if def := s.definitions()[w.Key]; def != nil {
		h.returned = missedWhileUndeclared(st, def.offset(s.c.View().Cluster().ID), s.declared.since(w.Key))
	}
	_, h.started = openRun(s.c.View(), l.Key())
	changed, stop := s.c.Watch(fsm.JobTopic(l.Key()), fsm.LeaseTopic(l.Key()), fsm.InstanceTopic(s.c.InstanceID()))
	defer stop()
	defer h.leaveQueue()
	for skipped, refusals := false, 0; ctx.Err() == nil; {
		replan, view := s.replanned(w.Key), s.c.View()
		// This comes before the drain, because a claimed run that is not started is lost.
		if run, total := openRun(view, l.Key()); run != nil {
			if !h.awaitSlot(ctx) { // a claim whose outcome was uncertain can take effect late
				break
			}
			err := h.execute(ctx, run, total)
			if h.leaveQueue(); errors.Is(err, errDrained) {
				break
			} else if err != nil {
				return err
			}
			continue
		}
		if syncutil.IsClosed(l.Draining()) {
			break
		}
		// After a skip the plan continues at the same instant. Otherwise a log that is slower
		// than the schedule would supersede every due time before it is claimed.
		// It also continues there after a wait for a slot, so that the wait misses no due time.
		if !skipped && h.ticket == nil {
			h.now = s.clock()
		}
		skipped = false
		var op fsm.Op
		var wake time.Time
		if h.load(view, w.Key) {
			op, wake = h.plan()
		}
		switch {
		case h.ticket != nil && !startsRun(op): // any other decision needs the present time
			h.leaveQueue()
			continue
		case op == nil, startsRun(op) && !h.takeSlot():
			h.wait(ctx, wake, changed, replan)
			continue
		}
		res, err := s.c.Submit(ctx, op)
		if err != nil {
			_ = syncutil.Sleep(ctx, resubmitDelay) // the loop checks ctx
		} else if refusal := fsm.ResultErr(res); refusal == nil {
			skipped, refusals = h.logSkip(op), 0
		} else if view = s.c.View(); keepsLease(view, l) && stateOf(view, l.Key()) == h.state {
			if refusals++; refusals == maxRefusals {
				h.log.Error("the cluster refused the schedule's claim; giving up its lease", "error", refusal)
				return refusal
			}
			h.leaveQueue()
			h.wait(ctx, h.clock().Add(resubmitDelay), nil, nil)
		}
	}
	return nil
}

// takeSlot joins the queue for a slot, unless the holder is in it, and reports whether a run may start.
func (h *holder) takeSlot() bool {
	if h.ticket == nil && h.def != nil && h.def.slots != nil {
		h.ticket = h.def.slots.join(h.lease.Key())
	}
	return h.ticket == nil || syncutil.IsClosed(h.ticket.admitted)
}

// awaitSlot waits until a run may start. It returns false if ctx is done first.
func (h *holder) awaitSlot(ctx context.Context) bool {
	if h.takeSlot() {
		return true
	}
	select {
	case <-h.ticket.admitted:
		return true
	case <-ctx.Done():
		return false
	}
}

// leaveQueue gives up the holder's slot, or its place in the queue.
func (h *holder) leaveQueue() {
	if h.ticket != nil {
		h.ticket.leave()
		h.ticket = nil
	}
}

// stateOf returns the stored state of a schedule, or nil.
func stateOf(v *fsm.View, key string) *fsm.ScheduleState {
	if job, ok := v.Job(key); ok {
		return job.Schedule
	}
	return nil
}

// openRun returns the open run of a schedule and the job's total, or nil.
func openRun(v *fsm.View, key string) (*fsm.JobRun, uint64) {
	if job, ok := v.Job(key); ok {
		for run := range job.Recent() {
			if run.Outcome == fsm.OutcomeStarted && run.Scheduled != nil {
				return run, job.Total
			}
		}
	}
	return nil, 0
}

// keepsLease reports whether l is held and has no successor.
func keepsLease(v *fsm.View, l *coord.Lease) bool {
	record, ok := v.Lease(l.Key())
	return ok && record.Token == l.Token() && record.State == fsm.Held && record.Note.To == ""
}

// load updates the input of the plan. It returns false if the holder may claim nothing.
func (h *holder) load(v *fsm.View, name string) bool {
	def := h.definitions()[name]
	if def == nil || h.c.Holder().Draining() || !keepsLease(v, h.lease) {
		return false
	}
	if def.since.After(h.since) {
		h.since, h.adopted = def.since, h.clock().Add(-time.Since(def.since))
	}
	h.def, h.offset, h.state = def, def.offset(v.Cluster().ID), stateOf(v, h.lease.Key())
	ahead := time.Unix(h.state.GetCursor(), 0).Sub(h.now)
	if ahead > time.Minute && !h.behind {
		h.log.Warn("the last claimed due time is in the future, so nothing runs until then; if a clock was wrong, reset the schedule with miwnode forget", "ahead", ahead.Round(time.Second))
	}
	h.behind = ahead > time.Minute
	switch st := h.state; {
	case st == nil: // it is new, or its record was deleted
		h.stored, h.adopted, h.started = nil, h.now, 0
	case def.expr.is(st.Expression, st.Zone):
		h.stored, h.returned = def.expr, false
	case h.stored == nil || !h.stored.is(st.Expression, st.Zone):
		var err error
		if h.stored, err = parseStored(st.Expression, st.Zone); err != nil {
			h.log.Warn("cannot read the previous expression; its missed times are not recorded", "error", err)
		}
	}
	return true
}

// wait returns at the given time, unless that is zero, when the plan may have changed, or when the
// holder gets a slot.
func (h *holder) wait(ctx context.Context, until time.Time, changed, replan <-chan struct{}) {
	var due <-chan time.Time
	if !until.IsZero() {
		t := time.NewTimer(until.Sub(h.clock()))
		defer t.Stop()
		due = t.C
	}
	var admitted <-chan struct{}
	if h.ticket != nil {
		admitted = h.ticket.admitted
	}
	select {
	case <-due:
	case <-admitted:
	case <-changed:
	case <-replan:
	case <-h.lease.Draining():
	case <-ctx.Done():
	}
}

// logSkip logs op and returns true if it is a skip.
func (h *holder) logSkip(op fsm.Op) bool {
	skip, ok := op.(*fsm.ClaimSchedule)
	if !ok || skip.Skipped == 0 {
		return false
	}
	level := slog.LevelWarn
	if cause, _ := fsm.SkipAt(h.state, skip.Due); cause != "" || h.returned { // an operator asked for it
		level = slog.LevelInfo
	}
	h.log.Log(context.Background(), level, "due times skipped", "count", skip.Skipped, "first", h.stored.time(skip.FirstSkipped), "last", h.stored.time(skip.Due), "reason", skip.Reason)
	return true
}
