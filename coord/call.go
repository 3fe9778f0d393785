package coord

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// overdueDelay is how long after its timeout a function that has not returned is reported to
// work.Call.Overdue.
const overdueDelay = 500 * time.Millisecond

// Call calls f under the lease of a run, and reports how it ended. It is for code that repeats the
// application's work within one run, as schedules and workers do, and not for applications.
//
// Calls under one lease may be nested, but must not otherwise overlap. If f hangs, the whole run is
// canceled and reported with the stack of f.
func Call(ctx context.Context, l *Lease, options work.Call, f Func) work.Result {
	c := newCall(ctx, l, options)
	returned := make(chan work.Result, 1)
	go c.do(f, func(r work.Result) { returned <- r })
	if options.Timeout > 0 && options.Overdue != nil {
		select {
		case r := <-returned:
			return r
		case <-time.After(max(options.Timeout, options.Timeout+overdueDelay)): // the sum may overflow
			options.Overdue(c.observe(nil).Result())
		}
	}
	return <-returned
}

// DeclareCode declares what runs under the lease, which may be nil. Runtimes call it, because the
// application can wrap them. A declaration never reverts to an earlier kind of code.
func DeclareCode(l *Lease, code work.Code) {
	if l != nil && code > l.code() {
		l.declaredCode.Store(uint32(code))
	}
}

// call is one call of a function under a lease.
type call struct {
	work.Call
	lease *Lease // as the function sees it; with Reload, it has a drain of its own
	began time.Time

	parent   context.Context
	ctx      context.Context // of the function
	cancel   context.CancelFunc
	timedOut error // the cause of ctx after the timeout; nil if there is no timeout

	signalsBefore uint64 // the count of Cluster.Terminations at the start
	seesSignals   bool   // Final is set, and the node has a guard

	// returned is set as soon as the function and its goroutines have returned. On a busy CPU, the result
	// may follow much later.
	returned atomic.Bool
	watchers sync.WaitGroup
}

func newCall(ctx context.Context, l *Lease, options work.Call) *call {
	c := &call{Call: options, lease: l, began: time.Now(), parent: ctx}
	if c.Timeout > 0 {
		c.timedOut = c.TimeoutError()
		c.ctx, c.cancel = context.WithTimeoutCause(ctx, c.Timeout, c.timedOut)
	} else {
		c.ctx, c.cancel = context.WithCancel(ctx)
	}
	if c.Reload != nil {
		c.lease = newLease(l.grant, l.drain)
		if c.OwnContext {
			c.lease.context = c.ctx
		}
	}
	if c.Final != nil {
		c.signalsBefore, c.seesSignals = l.c.Terminations()
	}
	return c
}

// do calls f on this goroutine, and passes the result to done. After runtime.Goexit it does not return.
func (c *call) do(f Func, done func(work.Result)) {
	all := newGoroutines(c.ctx, c.lease)
	c.lease.goroutines.Store(all)
	outer := c.lease.innermost.Swap(all)
	calling, stopWatching := context.WithCancel(context.Background())
	c.watch(calling)
	usercode.Run(func() error { return f(all.ctx, c.lease) }, func(err error) {
		err = all.finish(err)
		c.returned.Store(true)
		stopWatching()
		c.watchers.Wait()
		c.lease.innermost.Store(outer)
		end := c.observe(err)
		c.cancel()
		if c.Reload != nil {
			c.lease.beginDrain(nil) // detaches it from the drain of the grant
		}
		if c.mustAwaitSignal(end.Result()) {
			c.awaitSignal(&end)
		}
		done(end.Result())
	})
}

// observe returns the facts about a function that has just returned err.
func (c *call) observe(err error) work.End {
	l := c.lease
	end := work.End{
		Err: err, Took: time.Since(c.began), Cancel: context.Cause(c.ctx), Drain: context.Cause(l.drain),
		Watched: l.watched.Load(), Woken: l.woken.Load(), CutShort: l.cutShort.Load(),
	}
	if end.Cancel == c.timedOut {
		end.Timeout, end.Cancel = c.timedOut, nil
	}
	end.Clean = stoppedCleanly(c.ctx, err)
	c.observeLease(&end)
	return end
}

// observeLease updates the facts that can still change after the function has returned.
func (c *call) observeLease(end *work.End) {
	if cause := context.Cause(c.parent); cause != nil {
		end.Cancel = cause
	}
	if s := c.lease.stalled.Load(); s != nil {
		end.Stall = s
	}
	end.Invalid = !c.lease.Valid()
	end.Signalled = c.signalled()
}

// signalled reports whether all processes of the node have got a termination signal during the call.
//
// The node must not handle the application's signals, so its guard observes them instead. A signal
// that is meant for the node alone does not reach the guard.
func (c *call) signalled() bool {
	if !c.seesSignals {
		return false
	}
	count, _ := c.lease.c.Terminations()
	return count != c.signalsBefore
}

func (c *call) mustAwaitSignal(r work.Result) bool {
	counts := r.Outcome == work.Succeeded || r.Outcome == work.Failed
	return c.seesSignals && counts && r.Stop != work.ByTimeout && c.Final(r)
}

// awaitSignal waits for a signal that a command may have got before the guard, and updates end.
func (c *call) awaitSignal(end *work.End) {
	// With one timer, a pause of this process could use up the wait before the guard's report is read.
	const steps = 10
	for range steps {
		if c.signalled() || syncutil.Sleep(c.parent, work.SignalSpread/steps) != nil {
			break
		}
		c.lease.Heartbeat() // an outer call may have a stall timeout
	}
	c.observeLease(end)
}
