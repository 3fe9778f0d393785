package coord

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/asynclog"
)

// stopController takes a grant through the steps by which it ends:
//
//	told   the work is asked to finish (Lease.Draining); the drain timeout runs
//	cut    the context is cancelled; the kill timeout runs
//	stuck  the work has not returned: reported, or the process ends
//	forced the lease may pass on now: the process ends, or that is reported
//
// A loss skips the first step. One goroutine owns it and calls next.
type stopController struct {
	monitor *sessionMonitor
	lease   *Lease
	stuck   StuckConfig
	log     *slog.Logger

	drainTimeout, killTimeout time.Duration
	graceful                  func() bool // a transfer tells first, instead of cutting
	// waitsForHandover tells whether a drain is to wait for the next owner to get ready;
	// nil: none is.
	waitsForHandover func() bool

	wake  <-chan struct{} // of the grant
	halt  context.Context // of the instance
	lost  <-chan struct{} // the session is ending
	ended <-chan struct{} // the session has ended
	drain <-chan time.Time
	kill  <-chan time.Time
	force <-chan time.Time
	handoverWait
	state stopState
	on    stopCallbacks
}

// stopState is how far the grant has come.
type stopState struct {
	cause       error // why it ends, nil while it does not
	requestedAt time.Time
	isCancelled bool
	isStuck     bool
	isLost      bool // somebody else may get the key without this process releasing it
	forced      bool
}

// handoverWait is a drain that waits for the next owner to get ready. The drain
// timeout runs meanwhile.
type handoverWait struct {
	handoverCause     error            // nil: none waits
	successorDeadline <-chan time.Time // until then nobody need be named
	handoverDeadline  <-chan time.Time // the work is told then, whoever is ready
}

// successorTimeout is how long a drain waits for the planner to name who is next.
const successorTimeout = time.Second

// stopCallbacks are called by next; all must be set and none may block.
type stopCallbacks struct {
	stopping  func(cause error) // once, when the work is first told, by whichever step
	cancelled func(cause error) // once, when the context ends
	lost      func(cause error) // once, when the grant ends whatever this process does
	stuck     func(StuckRun)    // once a minute from the kill timeout on, and when forced
	// stack returns a func that says where the work of now hangs; it may be
	// called by another goroutine.
	stack func() func() string
	runID func() uint64 // the node's number of the run, 0 for none
	busy  func() bool   // work may be running
}

// stuckReportInterval is how often stuck work is reported.
const stuckReportInterval = time.Minute

// begin prepares the overseer; unwatch must be called.
func (sc *stopController) begin() (unwatch func()) {
	g := sc.lease.grant
	sc.wake, unwatch = sc.monitor.c.Watch(fsm.GrantTopic(g.key, g.session.id, g.holder))
	sc.halt = sc.monitor.halted()
	sc.lost, sc.ended = g.session.ending.Done(), g.session.ended
	return unwatch
}

// stopEvent is what next returned for.
type stopEvent uint8

const (
	handled stopEvent = iota // one of the overseer's own steps
	workDone
	stopRequested
	restartDue
)

// next waits for one thing to happen and deals with what is its own.
func (sc *stopController) next(done, stop <-chan struct{}, restart <-chan time.Time) stopEvent {
	// What ends the lease outranks whatever else is ready.
	select {
	case <-sc.ended:
		sc.forceStop()
		return handled
	case <-sc.lost:
		sc.lose(ErrLost)
		return handled
	default:
	}
	// A stop comes next: what the group makes of it is no news.
	select {
	case <-stop:
		return stopRequested
	default:
	}
	select {
	case <-done:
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
		case sc.awaitingHandover(): // it was to be told before, and this goroutine did not run
			sc.cancelRun(sc.handoverCause)
		}
	case <-sc.kill:
		sc.reportStuck()
	case <-sc.force:
		sc.force = nil
		sc.forceStop()
	}
	return handled
}

func doneOrNil(ctx context.Context) <-chan struct{} {
	if ctx == nil {
		return nil
	}
	return ctx.Done()
}

// check compares the grant with the copy.
func (sc *stopController) check() {
	g := sc.lease.grant
	st, record := g.status(sc.monitor.c.View())
	switch st {
	case held:
		if record.Note.To == "" && sc.successorDeadline == nil && sc.awaitingHandover() {
			sc.requestStop(sc.handoverCause) // nobody gets ready
		}
	case moving:
		// What was told already has its time, and so has what leaves an
		// instance that drains.
		switch cause := transferCause(record); {
		case sc.state.cause != nil:
		case sc.awaitingHandover():
			sc.requestStop(sc.handoverCause)
		case sc.graceful != nil && sc.graceful():
			sc.requestStop(cause)
		default:
			if halt := sc.monitor.refresh(); halt != nil {
				sc.requestStop(halt)
			} else {
				sc.cancelRun(cause)
			}
		}
	case revoked:
		// The leader frees the key T after the revoke was applied there. The
		// session lives on, so nothing but this timer ends the work.
		by := g.session.revokedUntil(record.ChangedRevision)
		sc.forceAfter(max(time.Until(by), stopGrace(g.session.ttl())))
		sc.lose(ErrRevoked)
	case gone:
		sc.forceAfter(stopGrace(g.session.ttl()))
		sc.lose(ErrLost)
	}
}

// transferCause is why a lease is to be given up that stays held until it is.
func transferCause(l *fsm.Lease) error {
	switch {
	case l.Group == "":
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

// beginDrain is the beginning of a drain: the work is told, unless somebody else is
// to get ready first.
func (sc *stopController) beginDrain(cause error) {
	if sc.drainTimeout <= 0 || sc.waitsForHandover == nil || !sc.waitsForHandover() {
		sc.requestStop(cause)
		return
	}
	sc.halt = nil
	sc.handoverWait = handoverWait{handoverCause: cause, successorDeadline: time.After(successorTimeout), handoverDeadline: time.After(sc.drainTimeout / 2)}
	sc.drain = time.After(sc.drainTimeout)
	sc.check()
}

// awaitingHandover tells whether a drain waits, and forgets one that was taken back.
func (sc *stopController) awaitingHandover() bool {
	if sc.handoverCause == nil {
		return false
	}
	if sc.monitor.refresh() != nil {
		return true
	}
	sc.handoverWait, sc.drain = handoverWait{}, nil
	sc.halt = sc.monitor.halted()
	return false
}

// requestStop asks the work to finish; the drain timeout is on the monotonic clock, as
// every timer here.
func (sc *stopController) requestStop(cause error) {
	sc.halt, sc.handoverWait = nil, handoverWait{}
	if sc.state.cause != nil {
		return
	}
	sc.markStopping(cause)
	if sc.drainTimeout <= 0 {
		sc.cancelRun(cause)
		return
	}
	if sc.drain == nil { // else it runs since the drain began
		sc.drain = time.After(sc.drainTimeout)
	}
}

func (sc *stopController) markStopping(cause error) {
	sc.state.cause, sc.state.requestedAt = cause, time.Now()
	close(sc.lease.draining)
	if run := sc.on.runID(); run != 0 {
		sc.monitor.c.Stopping(run)
	}
	sc.on.stopping(cause)
}

// cancelRun cancels the context.
func (sc *stopController) cancelRun(cause error) {
	if sc.state.isCancelled {
		return
	}
	sc.state.isCancelled = true
	if sc.state.cause == nil {
		sc.markStopping(cause)
	}
	sc.drain, sc.halt, sc.handoverWait = nil, nil, handoverWait{}
	sc.lease.cancel(cause)
	sc.kill = time.After(sc.killTimeout)
	sc.on.cancelled(cause)
}

// lose is cut for a grant that ends whatever this process does.
func (sc *stopController) lose(cause error) {
	sc.lost = nil
	if !sc.state.isLost {
		sc.state.isLost = true
		sc.cancelRun(cause)
		sc.on.lost(cause)
	}
}

// mustStop: the key may pass on from now on.
func (sc *stopController) forceStop() {
	sc.ended = nil
	sc.lose(ErrLost)
	if sc.state.forced || !sc.on.busy() {
		return
	}
	sc.state.forced, sc.state.isStuck = true, true
	sc.enforce(sc.stuck.WhenLost)
}

// reportStuck: the work was told, has had its time, and has not returned.
func (sc *stopController) reportStuck() {
	sc.kill = time.After(stuckReportInterval)
	if !sc.on.busy() {
		return
	}
	sc.state.isStuck = true
	if sc.state.isLost {
		sc.enforce(PolicyReport) // the end of the session decides
		return
	}
	sc.enforce(sc.stuck.WhileHeld)
}

// reportTimeout is how long the end of the process waits for the report that
// says why: a log that blocks must not keep the process alive.
const reportTimeout = 50 * time.Millisecond

func (sc *stopController) enforce(p Policy) {
	run := StuckRun{
		Key: sc.lease.Key(), Token: sc.lease.Token(), Cause: sc.state.cause,
		Age: time.Since(sc.state.requestedAt), Lost: sc.state.isLost,
	}
	if c, ok := sc.monitor.c.(stallReporter); ok {
		run.HeldUp = c.HeldUp()
	}
	id, stack := sc.on.runID(), sc.on.stack()
	report := func() {
		run.Stack = stack()
		if id != 0 {
			sc.monitor.c.Stuck(id, run.Stack)
		}
		sc.on.stuck(run)
	}
	if p != PolicyExit {
		report()
		return
	}
	line := run.exitMessage()
	asynclog.Within(reportTimeout, func() {
		var stderr sync.WaitGroup
		if sc.stuck.stderr != nil { // not the log: whoever gave none would see the process vanish
			stderr.Go(func() { fmt.Fprintln(sc.stuck.stderr, line) })
		}
		report()
		asynclog.Wait(sc.log, reportTimeout)
		stderr.Wait()
	})
	sc.stuck.Exit(ExitCode)
}

// watch watches over a lease of Acquire until it is released.
func (l *Lease) watch(o acquireOptions) {
	h := l.handle
	key, token := slog.String("key", l.Key()), slog.Uint64("token", l.Token())
	sc := &stopController{
		monitor: h.monitor, lease: l, log: o.log, stuck: o.stuck.withDefaults(l.c, PolicyReport),
		drainTimeout: o.drainTimeout, killTimeout: l.c.KillTimeout(),
		on: stopCallbacks{
			stopping: func(cause error) { o.log.Info("lease is to be released", key, token, slog.Any("cause", cause)) },
			cancelled: func(cause error) {
				o.log.Warn("lease is over: its context has ended", key, token, slog.Any("cause", cause))
			},
			lost: func(error) {},
			stuck: func(s StuckRun) {
				o.log.LogAttrs(context.Background(), slog.LevelError, "lease has not been released in time", append(s.attrs(), key, slog.Bool("lost", s.Lost))...)
			},
			stack: func() func() string { return func() string { return callers(h.acquiredAt) } },
			runID: func() uint64 { return h.run },
			busy:  func() bool { return true },
		},
	}
	defer sc.begin()()
	sc.check()
	for sc.next(h.releasing, nil, nil) != workDone {
	}
}
