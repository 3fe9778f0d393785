package coord

import (
	"context"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"
)

// Hooks are told what a Runner does. All are optional. They are called one at a
// time, in the order in which things happened, never by the goroutine that
// watches over the lease: a slow hook delays the hooks after it and the return
// of Run, and nothing else. A hook that panics is logged.
type Hooks struct {
	// Acquired: the lease was granted.
	Acquired func(*Lease)
	// Started: the function is about to be called; run counts the calls of
	// this Runner, from 1.
	Started func(l *Lease, run int)
	// Stopping: the work was told to stop; cause is one of this package's.
	Stopping func(l *Lease, cause error)
	// Returned: the function has returned (or panicked: *PanicError), after
	// the given time.
	Returned func(l *Lease, err error, took time.Duration)
	// Released: the release was tried; err is nil when it is done.
	Released func(l *Lease, err error)
	// Lost: the lease ended before it was released (ErrLost, ErrRevoked); it
	// is told once for each lease.
	Lost func(l *Lease, cause error)
	// Stuck: work did not return in time; told once a minute while it hangs.
	// Under PolicyExit the process may end before it is called.
	Stuck func(StuckRun)
	// Failed: a run failed, and the Runner waits before it queues again.
	Failed func(err error, failures int, delay time.Duration)
	// Stopped: Run is about to return err.
	Stopped func(err error)
}

// hookQueue runs what it is given in order, one at a time, on a goroutine of its
// own that lives while there is something to run. Giving never blocks.
type hookQueue struct {
	log *slog.Logger

	mu      sync.Mutex
	queue   []func()
	running chan struct{} // closed when the goroutine ends, nil when there is none
}

func (q *hookQueue) post(f func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queue = append(q.queue, f)
	if q.running == nil {
		q.running = make(chan struct{})
		go q.run(q.running)
	}
}

func (q *hookQueue) run(done chan<- struct{}) {
	defer close(done)
	for {
		q.mu.Lock()
		if len(q.queue) == 0 {
			q.queue, q.running = nil, nil
			q.mu.Unlock()
			return
		}
		f := q.queue[0]
		q.queue = q.queue[1:]
		q.mu.Unlock()
		q.call(f)
	}
}

func (q *hookQueue) call(f func()) {
	defer func() {
		if v := recover(); v != nil {
			q.log.Error("a hook panicked", slog.Any("panic", v), slog.String("stack", string(debug.Stack())))
		}
	}()
	f()
}

// flush waits until everything posted so far has run.
func (q *hookQueue) flush() {
	q.mu.Lock()
	running := q.running
	q.mu.Unlock()
	if running != nil {
		<-running
	}
}

// emit logs a line and posts its hook, if there is one.
func (q *hookQueue) emit(level slog.Level, msg string, hook func(), attrs ...slog.Attr) {
	q.log.LogAttrs(context.Background(), level, msg, attrs...)
	if hook != nil {
		q.post(hook)
	}
}
