package coord

import (
	"context"
	"runtime/pprof"
	"slices"
	"sync"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// errFunctionReturned is the cause with which the goroutines of a run are canceled after its function.
var errFunctionReturned = cancelcause.New("the function of the run has returned")

// maxStacks limits the goroutines that the report of a stuck or stalled run shows.
const maxStacks = 4

// Go calls f in a new goroutine that belongs to the run, with the run's context:
//
//	l.Go(func(ctx context.Context) error { return consume(ctx) })
//	return miwnode.Serve(ctx, l, handler)
//
// If f returns an error or panics, the run fails and its context is canceled. The context is also
// canceled when the run's function returns, so a function that needs the result of f must wait for it.
// During a drain, that cancellation waits until miwnode.Serve has finished its requests.
//
// The run ends only when all its goroutines have returned. Until then the lease is not released,
// and a goroutine that ignores its context is treated like a function that does.
//
// Outside a run, as on a lease from [Acquire], Go starts nothing and returns false.
func (l *Lease) Go(f func(ctx context.Context) error) (started bool) {
	if l == nil {
		return false
	}
	g := l.goroutines.Load()
	if g == nil || !g.enter() {
		return false
	}
	go func() {
		pprof.SetGoroutineLabels(g.ctx)
		self := usercode.Current()
		g.update(func() { g.started = append(g.started, self) })
		usercode.Run(func() error { return f(g.ctx) }, func(err error) {
			g.update(func() {
				g.noteFailure(err)
				g.started = slices.DeleteFunc(g.started, func(other usercode.Goroutine) bool { return other == self })
			})
			g.leave()
		})
	}()
	return true
}

// BeginServing tells the run under l that miwnode.Serve is in progress on this goroutine, until end is
// called. The caller reports its requests to the result. It is not for applications.
func BeginServing(l *Lease) (requests *stall.Server, end func()) {
	g := l.goroutines.Load()
	if g == nil {
		return new(stall.Server), func() {}
	}
	isFunction := usercode.Current() == g.function
	g.update(func() {
		g.servers++
		g.functionServes = g.functionServes || isFunction
	})
	requests, detach := l.pulse.Serve(func() bool { return isFunction && g.alone() })
	return requests, func() {
		detach()
		g.update(func() {
			g.servers--
			g.functionServes = g.functionServes && !isFunction
		})
	}
}

// goroutines is the function of a call, together with the goroutines of Lease.Go.
type goroutines struct {
	lease    *Lease
	function usercode.Goroutine
	ctx      context.Context // of all of them
	cancel   context.CancelCauseFunc
	ended    chan struct{} // closed when running reaches 0

	mu             sync.Mutex
	running        int                  // including the function; once it is 0, nothing more can start
	started        []usercode.Goroutine // those of Lease.Go, oldest first
	returned       bool                 // the function has returned
	servers        int                  // calls of Serve in progress
	functionServes bool                 // the function itself is in one of them
	failure        error                // the first
}

// newGoroutines returns the goroutines of a call whose function is about to run on this goroutine.
func newGoroutines(ctx context.Context, l *Lease) *goroutines {
	g := &goroutines{lease: l, function: usercode.Current(), running: 1, ended: make(chan struct{})}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

// enter makes the call wait for a matching leave. It returns false if the call has ended.
func (g *goroutines) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running == 0 {
		return false
	}
	g.running++
	return true
}

// leave reports whether the call has ended with it.
func (g *goroutines) leave() (last bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 {
		close(g.ended)
	}
	return g.running == 0
}

// alone reports whether nothing runs beside the function.
func (g *goroutines) alone() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.running == 1
}

// update calls change with g.mu held, and then cancels the context if that is due.
func (g *goroutines) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
	// The handlers of the last requests may need the other goroutines.
	finishesRequests := g.servers > 0 && g.lease.drain.Err() != nil
	switch {
	case g.failure != nil:
		g.cancel(cancelcause.Canceled(g.failure))
	case g.returned && !finishesRequests:
		g.cancel(errFunctionReturned)
	}
}

// noteFailure records err, unless it is nil, is not the first, or only reports a stop. g.mu must be held.
func (g *goroutines) noteFailure(err error) {
	stopped := g.ctx.Err() != nil || g.lease.cutShort.Load()
	onlyStopped := stopped && stoppedCleanly(g.ctx, err)
	if g.failure == nil && !onlyStopped {
		g.failure = err
	}
}

// finish is called with the result of the function. It waits for the other goroutines, and returns
// the result of the call.
func (g *goroutines) finish(err error) error {
	g.update(func() {
		g.noteFailure(err)
		g.returned = true
	})
	if last := g.leave(); !last {
		<-g.ended
	}
	g.cancel(errFunctionReturned)
	if g.failure != nil {
		return g.failure
	}
	return err
}

// stack returns the stacks of the goroutines, beginning with the one that is most likely to hang.
func (g *goroutines) stack() string {
	g.mu.Lock()
	shown := slices.Clone(g.started[:min(len(g.started), maxStacks-1)])
	switch {
	case g.returned && len(shown) > 0:
	case g.functionServes:
		shown = append(shown, g.function)
	default:
		shown = slices.Insert(shown, 0, g.function)
	}
	g.mu.Unlock()
	return usercode.Stacks(shown...)
}

// stoppedCleanly reports whether err is nil, or only reports that the work was stopped.
func stoppedCleanly(ctx context.Context, err error) bool {
	return err == nil || usercode.StoppedCleanly(ctx, err, work.ErrInterrupted, fsm.ErrDraining, fsm.ErrClosing)
}
