package coord

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Hooks are optional callbacks for the events of a [Runner]. They are called one at a time, in
// event order, and never by the goroutine that monitors the lease. A slow hook delays only
// later hooks and the return of Run. A panic or runtime.Goexit in a hook is logged.
type Hooks struct {
	// Acquired is called when the lease is granted.
	Acquired func(*Lease)
	// Started is called when the function is about to be called. run counts this Runner's
	// calls, starting at 1.
	Started func(l *Lease, run int)
	// Stopping is called when the work is asked to stop. cause is one of this package's
	// cancellation causes.
	Stopping func(l *Lease, cause error)
	// Returned is called when the function has returned, with its duration. After a panic, err
	// is a *PanicError. After a stall, it matches ErrStalled.
	Returned func(l *Lease, err error, took time.Duration)
	// Released is called after the attempt to release the lease. err is nil if it succeeded.
	Released func(l *Lease, err error)
	// Lost is called, at most once per lease, if the lease ends before it is released. cause
	// is ErrLost or ErrRevoked.
	Lost func(l *Lease, cause error)
	// Stuck is called when the work has not returned in time, and once a minute after that.
	// Under PolicyExit the process may exit before the call.
	Stuck func(StuckRun)
	// Failed is called after a failed run, before the Runner backs off and queues again.
	Failed func(err error, failures int, delay time.Duration)
	// Stopped is called when Run is about to return err.
	Stopped func(err error)
}

// hookQueue runs callbacks in order, one at a time, on a goroutine that exists only while the
// queue is not empty. Posting never blocks.
type hookQueue struct {
	log *slog.Logger

	mu      sync.Mutex
	queue   []func()
	running chan struct{} // closed when the goroutine exits; nil if there is none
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
		usercode.Logged(q.log, "a hook", f)
	}
}

// flush waits until every callback posted so far has run.
func (q *hookQueue) flush() {
	q.mu.Lock()
	running := q.running
	q.mu.Unlock()
	if running != nil {
		<-running
	}
}

// emit logs an event and posts its hook, unless that is nil.
func (q *hookQueue) emit(level slog.Level, msg string, hook func(), attrs ...slog.Attr) {
	q.log.LogAttrs(context.Background(), level, msg, attrs...)
	if hook != nil {
		q.post(hook)
	}
}
