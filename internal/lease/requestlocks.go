package lease

import (
	"context"
	"hash/maphash"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

var errStopping = fsm.Errorf(fsm.CodeClosing, "the node is stopping, and will soon refuse locks")

// maxYielded limits RequestLocks.yielded to a few megabytes.
const maxYielded = 1 << 17

var yieldSeed = maphash.MakeSeed()

// RequestLocks admits the request locks of App.Acquire. A stopping node admits them until it is idle or half
// of its drain timeout has passed, which leaves the other half to the last holders.
type RequestLocks struct {
	holder *Holder
	closed context.Context // cancelled once calls are refused
	close  context.CancelFunc
	idle   chan struct{} // one slot: pending has become 0

	mu       sync.Mutex
	used     bool
	pending  int       // calls that have not returned; a granted lock is a run
	deadline time.Time // of the drain; zero until the node stops

	yielded map[uint64]bool // hashes of the keys that were given up for the drain
	drain   uint64          // the revision of that drain's mark
}

func newRequestLocks(h *Holder) *RequestLocks {
	l := &RequestLocks{holder: h, idle: make(chan struct{}, 1)}
	l.closed, l.close = context.WithCancel(context.Background())
	return l
}

// Begin makes a stopping node wait until end is called. The call must fail once closed is done.
func (l *RequestLocks) Begin() (closed context.Context, end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used = true; l.closed.Err() != nil {
		return l.closed, func() {}
	}
	l.pending++
	return l.closed, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.pending--; l.pending == 0 {
			syncutil.Notify(l.idle)
		}
	}
}

// DrainDeadline returns when the drain timeout of a stopping node ends, or else zero.
func (l *RequestLocks) DrainDeadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

// Yield records that a holder gave up key for the current drain or shutdown, if there is one.
func (l *RequestLocks) Yield(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.trackDrain() {
		return
	}
	if l.yielded == nil || len(l.yielded) >= maxYielded { // a forgotten key is granted once more
		l.yielded = map[uint64]bool{}
	}
	l.yielded[maphash.String(yieldSeed, key)] = true
}

// Yielded reports whether Yield was called for key during the current drain or shutdown.
func (l *RequestLocks) Yielded(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.yielded != nil && l.trackDrain() && l.yielded[maphash.String(yieldSeed, key)]
}

// trackDrain reports whether the node is drained or stopping, and forgets the keys that were given
// up for an earlier drain. RequestLocks.mu must be held.
func (l *RequestLocks) trackDrain() bool {
	if !l.deadline.IsZero() {
		return true
	}
	own, live := l.holder.machine.View().Instance(l.holder.self.InstanceID)
	if !live || !own.Draining() {
		l.yielded = nil
		return false
	}
	if own.Drain.Revision != l.drain {
		l.yielded, l.drain = nil, own.Drain.Revision
	}
	return true
}

// StartDrain starts the drain timeout of a stopping node. The timer makes Begin refuse calls after half of it.
func (l *RequestLocks) StartDrain() *time.Timer {
	d := l.holder.Timing.DrainTimeout
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trackDrain()
	l.deadline = time.Now().Add(d)
	return time.AfterFunc(d/2, l.close)
}

// Err returns an error if the application takes locks and the node has begun to stop. Its traffic
// must move away while locks are still served.
func (l *RequestLocks) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used && (!l.deadline.IsZero() || l.closed.Err() != nil) {
		return errStopping
	}
	return nil
}

// Refuse makes all calls fail.
func (l *RequestLocks) Refuse() { l.close() }

// CloseIfIdle refuses all further runs and calls, unless one is in progress. It reports whether it
// did. If a call is in progress, callsDone is signaled after the last one.
func (l *RequestLocks) CloseIfIdle() (closed bool, callsDone <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending > 0 {
		return false, l.idle
	}
	if closed = l.holder.Runs.closeIfIdle(); closed {
		l.close()
	}
	return closed, nil
}
