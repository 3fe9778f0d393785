package coord

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// stopController stops the work under a grant, for a Runner or a lease returned by Acquire. It
// escalates in four steps:
//
//	requestStop  close Lease.Draining and start the drain timeout
//	cancelRun    cancel the context and start the kill timeout
//	reportStuck  the work has not returned: report it, or exit the process
//	forceStop    another process may get the lease: exit, or report it
//
// A lost lease or a hung run skips the first step. One goroutine owns the controller and drives
// it by calling next.
type stopController struct {
	lease  *Lease
	target stopTarget
	stuck  StuckConfig
	log    *slog.Logger

	graceful func() bool // reports whether a transfer drains before it cancels
	// waitsForHandover reports whether a drain should wait for the next owner to prepare. nil
	// means never.
	waitsForHandover func() bool

	wake  <-chan struct{} // the grant has changed
	halt  context.Context // the instance is draining or the node is closing
	lost  <-chan struct{} // the session is ending
	ended <-chan struct{} // the session has ended
	drain <-chan time.Time
	kill  <-chan time.Time
	force <-chan time.Time
	// The running time that the work has before forceStop and reportStuck; nil until cancelRun.
	stopBudget, killBudget *lease.Budget
	pendingExit
	handoverWait
	state stopState
}

// stopState records how far the stop has progressed.
type stopState struct {
	cause       error // why the work must stop; nil until then
	requestedAt time.Time
	isCancelled bool
	isStuck     bool
	isLost      bool // another process may get the key without a release by this one
	forced      bool
	toldLate    bool          // a pause or starvation delayed the cancellation
	heldUp      time.Duration // the longest pause that cancelRun or forceStop has seen
	// lateStall is a stall during the kill timeout. It counts only if the run outlasts that.
	lateStall *stalledRun
}

// pendingExit is the state of an exit that waits for the cluster to record the stuck run, so that
// the reason outlives the process. The controller keeps watching the lease during the wait.
type pendingExit struct {
	recorded     <-chan struct{}
	exitDeadline <-chan time.Time
}

// recordTimeout is the longest that an exit waits for that record.
const recordTimeout = 400 * time.Millisecond

// handoverWait is the state of a drain that waits for the next owner to prepare. The drain
// timeout runs during the wait.
type handoverWait struct {
	handoverCause     error            // cause of the drain; nil if no drain is waiting
	successorDeadline <-chan time.Time // the wait ends if no successor is named by then
	handoverDeadline  <-chan time.Time // the wait ends then, even if the successor is not ready
}

// successorTimeout is how long a drain waits for the planner to name a successor.
const successorTimeout = time.Second

// stopTarget is the side of a grant that runs the work: a leaseHold, or the handle of a lease from
// Acquire. The stop controller calls it on its own goroutine, so no method may block.
type stopTarget interface {
	// current returns the node's entry of the run, or nil, and whether work may be running.
	current() (run *lease.Run, busy bool)

	stopping(cause error)  // called once, at the first step taken
	cancelled(cause error) // called once, when the context is cancelled
	lost(cause error)      // called once, when the grant is lost or revoked
	// stuck is called at the kill timeout, then every minute, and on forceStop. If it starts to
	// record the run in the cluster, it returns a channel that is closed after the attempt.
	stuck(run StuckRun, p Policy, stalled *stalledRun) (recorded <-chan struct{})
}

const stuckReportInterval = time.Minute

// begin starts watching the grant. The caller must call unwatch.
func (sc *stopController) begin() (unwatch func()) {
	g := sc.lease.grant
	var stopWatch func()
	sc.wake, stopWatch = sc.lease.c.Watch(fsm.GrantTopic(g.key, g.session.ID(), g.holder))
	sc.halt = sc.node().Halted()
	sc.lost, sc.ended = g.session.Ending().Done(), g.session.Ended()
	return func() {
		stopWatch()
		sc.stopBudget.Stop()
		sc.killBudget.Stop()
	}
}

// stopEvent is the reason why next returned.
type stopEvent uint8

const (
	handled stopEvent = iota // the controller handled the event itself
	workDone
	stopRequested
	restartDue
)

// next waits for one event. It handles the controller's own events and returns the caller's.
func (sc *stopController) next(done, stop <-chan struct{}, restart <-chan time.Time) stopEvent {
	// Loss of the lease takes priority over all other events.
	select {
	case <-sc.ended:
		sc.forceStop()
		return handled
	case <-sc.lost:
		sc.lose(ErrLost)
		return handled
	default:
	}
	// A stop request comes next, so that the group's reaction to it is not taken for the
	// cause.
	select {
	case <-stop:
		return stopRequested
	default:
	}
	select {
	case <-done:
		if syncutil.IsClosed(stop) { // both became ready since the check above
			return stopRequested
		}
		return workDone
	case <-stop:
		return stopRequested
	case <-restart:
		return restartDue
	case <-sc.wake:
		sc.check()
	case <-sc.lost:
		sc.lose(ErrLost)
	case <-sc.ended:
		sc.forceStop()
	case <-doneOrNil(sc.halt):
		sc.beginDrain(context.Cause(sc.halt))
	case <-sc.successorDeadline:
		sc.successorDeadline = nil
		sc.check()
	case <-sc.handoverDeadline:
		if sc.awaitingHandover() {
			sc.requestStop(sc.handoverCause)
		}
	case <-sc.drain:
		sc.drain = nil
		switch {
		case sc.state.cause != nil:
			sc.cancelRun(sc.state.cause)
		case sc.awaitingHandover(): // this goroutine was delayed past the handover deadline
			sc.cancelRun(sc.handoverCause)
		}
	case h := <-sc.lease.hung:
		sc.stopHung(h)
	case <-sc.recorded:
		sc.finishExit()
	case <-sc.exitDeadline:
		sc.finishExit()
	case <-sc.kill:
		if d := sc.killBudget.Owed(); d > 0 {
			sc.kill = time.After(d)
		} else {
			sc.reportStuck()
		}
	case <-sc.force:
		sc.force = nil
		sc.forceStop()
	}
	return handled
}

func (sc *stopController) node() *lease.Holder { return sc.lease.c.Holder() }

// busy reports whether work may be running.
func (sc *stopController) busy() bool {
	_, busy := sc.target.current()
	return busy
}

func doneOrNil(ctx context.Context) <-chan struct{} {
	if ctx == nil {
		return nil
	}
	return ctx.Done()
}

// check reads the grant from the local replica and reacts to any change.
func (sc *stopController) check() {
	g := sc.lease.grant
	st, record := g.status(sc.lease.c.View())
	grace := stopGrace(sc.node().Timing.SessionTTL)
	switch st {
	case held:
		if record.Note.To == "" && sc.successorDeadline == nil && sc.awaitingHandover() {
			sc.requestStop(sc.handoverCause) // no successor is preparing
		}
	case moving:
		// Work that is already stopping keeps its drain timeout, and work that leaves a
		// draining instance gets one.
		switch cause := transferCause(record); {
		case sc.state.cause != nil:
		case sc.awaitingHandover():
			sc.requestStop(sc.handoverCause)
		case sc.graceful != nil && (sc.graceful() || alwaysDrains(record)):
			sc.requestStop(cause)
		default:
			if halt := sc.node().HaltCause(); halt != nil {
				sc.requestStop(halt)
			} else {
				sc.cancelRun(cause)
			}
		}
	case revoked:
		// The leader frees the key T after it applied the revocation. The session stays alive,
		// so only this timer forces the work to stop.
		sc.forceAfter(max(g.session.ExclusiveFor(record.ChangedRevision), grace))
		sc.lose(ErrRevoked)
	case gone:
		sc.forceAfter(grace)
		sc.lose(ErrLost)
	}
}

// alwaysDrains reports whether an operator has paused or moved the singleton that holds l, which is
// being transferred. The Runner's Rebalance setting does not apply to those.
func alwaysDrains(l *fsm.Lease) bool {
	paused := errors.Is(transferCause(l), ErrPaused)
	return l.Group == "" && (paused || l.Note.Move())
}

// transferCause returns the cancellation cause for a lease that is being transferred.
func transferCause(l *fsm.Lease) error {
	switch {
	case l.Group == "" && l.Note.To != "":
	case l.Note.By == fsm.ByPause:
		return ErrPaused
	case l.Note.By == fsm.ByGroup && l.Note.To == "":
		return ErrUnassigned
	}
	return ErrMoved
}

func (sc *stopController) forceAfter(d time.Duration) {
	if sc.force == nil && !sc.state.forced {
		sc.force = time.After(d)
	}
}

// beginDrain starts a drain. It asks the work to finish, unless a successor should prepare
// first.
func (sc *stopController) beginDrain(cause error) {
	if sc.lease.drainTimeout <= 0 || sc.waitsForHandover == nil || !sc.waitsForHandover() {
		sc.requestStop(cause)
		return
	}
	sc.halt = nil
	sc.handoverWait = handoverWait{handoverCause: cause, successorDeadline: time.After(successorTimeout), handoverDeadline: time.After(sc.lease.drainTimeout / 2)}
	sc.drain = time.After(sc.lease.drainTimeout)
	sc.check()
}

// awaitingHandover reports whether a drain is waiting for a successor. If the instance was
// undrained meanwhile, it abandons the drain.
func (sc *stopController) awaitingHandover() bool {
	if sc.handoverCause == nil {
		return false
	}
	if sc.node().HaltCause() != nil {
		return true
	}
	sc.handoverWait, sc.drain = handoverWait{}, nil
	sc.halt = sc.node().Halted()
	return false
}

// requestStop asks the work to finish and starts the drain timeout. Like every timer here,
// that uses the monotonic clock.
func (sc *stopController) requestStop(cause error) {
	sc.halt, sc.handoverWait = nil, handoverWait{}
	if sc.state.cause != nil {
		return
	}
	sc.lease.beginDrain(askedToFinish(cause.Error()))
	sc.markStopping(cause)
	if sc.lease.drainTimeout <= 0 {
		sc.cancelRun(cause)
		return
	}
	if sc.drain == nil { // otherwise beginDrain has started it
		sc.drain = time.After(sc.lease.drainTimeout)
	}
}

func (sc *stopController) markStopping(cause error) {
	sc.state.cause, sc.state.requestedAt = cause, time.Now()
	sc.lease.beginDrain(cause) // no effect after requestStop
	if run, _ := sc.target.current(); run != nil {
		run.Stopping()
	}
	sc.target.stopping(cause)
}

// cancelRun cancels the lease's context and starts the kill timeout.
func (sc *stopController) cancelRun(cause error) {
	if sc.state.isCancelled {
		return
	}
	sc.state.isCancelled = true
	if sc.state.cause == nil {
		sc.markStopping(cause)
	}
	sc.drain, sc.halt, sc.handoverWait = nil, nil, handoverWait{}
	sc.lease.cancel(cancelcause.Canceled(cause))
	sc.stopBudget = sc.node().StartBudget(sc.node().Timing.StopBudget)
	sc.state.toldLate = sc.lease.session.Overdue()
	sc.state.heldUp = sc.node().HeldUp()
	sc.stuckAfter(sc.lease.stuckAfter())
	sc.target.cancelled(cause)
}

// stuckAfter schedules reportStuck after d of running time.
func (sc *stopController) stuckAfter(d time.Duration) {
	sc.killBudget.Stop()
	sc.killBudget, sc.kill = sc.node().StartBudget(d), time.After(d)
}

// stopHung stops a run that has stalled, or whose work has ignored a cancellation of its own for
// the kill timeout.
func (sc *stopController) stopHung(h hang) {
	stalled, ok := errors.AsType[*stalledRun](h.cause)
	switch {
	case sc.state.isLost: // forceStop has the deadline
	case ok && sc.state.isCancelled && !sc.state.isStuck:
		sc.state.lateStall = stalled
	case ok:
		sc.lease.stalled.Store(stalled)
		sc.cancelRun(stalled)
		budget := sc.node().Timing.StopBudget
		if stalled.external { // it is killed only at the end of the budget
			budget += sc.lease.killTimeout
		}
		sc.stuckAfter(budget)
	default:
		if h.exit {
			sc.stuck.WhileHeld = PolicyExit
		}
		sc.cancelRun(h.cause)
		if cancelled := time.Now().Add(-sc.lease.killTimeout); cancelled.Before(sc.state.requestedAt) {
			sc.state.requestedAt = cancelled
		}
		sc.reportStuck()
	}
}

// lose marks the grant as lost and cancels the work.
func (sc *stopController) lose(cause error) {
	sc.lost = nil
	if !sc.state.isLost {
		sc.state.isLost = true
		sc.cancelRun(cause)
		sc.target.lost(cause)
	}
}

// forceStop applies the WhenLost policy to work that is still running when another process may
// get the key.
func (sc *stopController) forceStop() {
	sc.ended = nil
	sc.lose(ErrLost)
	if sc.state.forced || !sc.busy() {
		return
	}
	if sc.lease.code() == work.OnlyExternal {
		sc.stuck.WhenLost = sc.stuck.whenLostExternal
	}
	if d := sc.unusedStopBudget(); d > 0 {
		sc.force = time.After(d)
		return
	}
	sc.state.forced, sc.state.isStuck = true, true
	sc.enforce(sc.stuck.WhenLost)
}

// unusedStopBudget returns the part of the stop budget that the work could not use because the
// process was delayed, before or after the cancellation. Otherwise it returns 0, even if the lease
// ended without notice.
//
// Any delay postpones a report. Only a long pause of the whole process postpones an exit, because
// work that ignores its context can starve the process itself.
func (sc *stopController) unusedStopBudget() time.Duration {
	// Only the node notices a suspend, which stops the monotonic clock.
	sc.state.heldUp = max(sc.state.heldUp, sc.node().HeldUp())
	b := sc.stopBudget
	if sc.stuck.WhenLost == PolicyExit {
		if left := b.Left() - b.Starved(); left > 0 && sc.state.heldUp > 2*sc.node().Timing.StopBudget {
			return max(left, lease.RunningTick)
		}
		return 0
	}
	if left := b.Left(); left > 0 && (sc.state.toldLate || sc.state.heldUp > 0) {
		return max(left, lease.RunningTick)
	}
	return b.Owed()
}

// reportStuck applies the WhileHeld policy to work that has not returned within the kill
// timeout or, after a stall, the stop budget.
func (sc *stopController) reportStuck() {
	sc.kill = time.After(stuckReportInterval)
	if !sc.busy() {
		return
	}
	sc.state.isStuck = true
	sc.lease.stalled.CompareAndSwap(nil, sc.state.lateStall)
	switch stalled := sc.lease.stalled.Load(); {
	case sc.state.isLost:
		sc.enforce(PolicyReport) // forceStop applies the WhenLost policy later
	case stalled != nil && !stalled.external:
		sc.enforce(sc.stuck.whenStalled)
	default:
		sc.enforce(sc.stuck.WhileHeld)
	}
}

// reportTimeout is how long an exit waits for its reason to be written. A blocked log must not
// keep the process alive.
const reportTimeout = 50 * time.Millisecond

// stuckRun describes the work, without its stack.
func (sc *stopController) stuckRun() StuckRun {
	run := StuckRun{
		Key: sc.lease.Key(), Token: sc.lease.Token(), Cause: sc.state.cause,
		Age: time.Since(sc.state.requestedAt), Lost: sc.state.isLost,
		HeldUp: max(sc.state.heldUp, sc.node().HeldUp()),
	}
	if stalled := sc.lease.stalled.Load(); stalled != nil {
		run.Cause = stalled
	}
	return run
}

// enforce reports the stuck work and applies p.
func (sc *stopController) enforce(p Policy) {
	run := sc.stuckRun()
	stalled := sc.lease.stalled.Load()
	entry, _ := sc.target.current()
	stack := sc.lease.stack
	if stalled != nil && !stalled.external && p == PolicyExit { // a second dump would delay the exit
		stack = func() string { return stalled.stack }
	}
	report := func() (recorded <-chan struct{}) {
		run.Stack = stack()
		if entry != nil {
			entry.Stuck(run.Stack)
		}
		return sc.target.stuck(run, p, stalled)
	}
	switch {
	case p != PolicyExit:
		report()
	case run.Lost:
		sc.exit(func() { report() })
	default:
		sc.pendingExit = pendingExit{recorded: report(), exitDeadline: time.After(recordTimeout)}
		if sc.recorded == nil {
			sc.finishExit()
		}
	}
}

func (sc *stopController) finishExit() {
	sc.pendingExit = pendingExit{}
	if sc.busy() {
		sc.exit(func() {})
	}
}

// exitTimers is the number of timers that back up an exit. In a busy process a goroutine that wakes
// can wait behind all others, but Go usually runs the function of a timer first.
const exitTimers = 8

// exit exits the process, after at most reportTimeout for report and the log.
func (sc *stopController) exit(report func()) {
	log := func() {
		asynclog.Within(reportTimeout, func() {
			report()
			asynclog.Wait(sc.log, reportTimeout)
		})
	}
	if sc.stuck.stderr == nil { // Exit is the application's, and must be called only once
		log()
		sc.stuck.Exit(ExitCode)
		return
	}
	line := sc.stuckRun().exitMessage()
	var logged sync.WaitGroup
	logged.Go(log)
	for i := range time.Duration(exitTimers) {
		defer time.AfterFunc(reportTimeout+i*reportTimeout/2, func() { sc.stuck.Exit(ExitCode) }).Stop()
	}
	fmt.Fprintln(sc.stuck.stderr, line) // without a logger the process would otherwise exit silently
	logged.Wait()
	sc.stuck.Exit(ExitCode)
}
