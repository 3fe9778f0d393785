package node

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

var errNoLocks = fsm.Errorf(fsm.CodeClosing, "the node is closing and accepts no new leases")

// lockCalls admits the calls of App.Acquire. A stopping node admits them until it is idle or its
// drain timeout has passed.
type lockCalls struct {
	closed context.Context // cancelled once calls are refused
	close  context.CancelFunc
	idle   chan struct{} // one slot: pending has become 0

	mu       sync.Mutex
	used     bool
	pending  int       // calls that have not returned; a granted lock is a run
	deadline time.Time // of the drain; zero until the node stops
}

func newLockCalls() *lockCalls {
	l := &lockCalls{idle: make(chan struct{}, 1)}
	l.closed, l.close = context.WithCancel(context.Background())
	return l
}

func (a appMethods) LockSession(ctx context.Context) (string, error) {
	id, err := a.n.sessions.Manager.LockSession(ctx)
	return id, a.n.explainNoLeader(err)
}

func (a appMethods) BeginLock() (closed context.Context, end func()) {
	l := a.n.life.locks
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

func (a appMethods) DrainDeadline() time.Time {
	l := a.n.life.locks
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

// closeAfter starts the drain timeout.
func (l *lockCalls) closeAfter(d time.Duration) *time.Timer {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deadline = time.Now().Add(d)
	return time.AfterFunc(d, l.close)
}

// err returns an error if the application takes locks and the node no longer admits them.
func (l *lockCalls) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used && l.closed.Err() != nil {
		return errNoLocks
	}
	return nil
}

// awaitIdle waits until there is neither a run nor a call of App.Acquire, and refuses further
// calls. It returns false if giveUp is closed first.
func (n *Node) awaitIdle(giveUp <-chan struct{}) bool {
	l := n.life.locks
	for n.awaitRuns(giveUp) {
		l.mu.Lock()
		pending := l.pending > 0
		idle := !pending && (!l.used || syncutil.IsClosed(n.sessions.Runs.Idle()))
		if idle {
			l.close()
		}
		l.mu.Unlock()
		if idle {
			return true
		}
		if pending {
			select {
			case <-l.idle:
			case <-giveUp:
				return false
			}
		}
	}
	return false
}
