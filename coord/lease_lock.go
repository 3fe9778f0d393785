package coord

import (
	"cmp"
	"context"
	"errors"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/apphook"
)

func init() {
	apphook.WithLocks = func(l apphook.Locks) any { return AcquireOption(func(o *acquireOptions) { o.locks = l }) }
}

// RequestLock sets whether a call of miwnode.App.Acquire is a request lock, which a drained or
// stopping replica still grants. [Acquire] itself takes none, and refuses RequestLock(true).
func RequestLock(on bool) AcquireOption { return func(o *acquireOptions) { o.requestLock = &on } }

// isRequestLock reports whether a call with these options is a request lock or a background job.
func (o *acquireOptions) isRequestLock(ctx context.Context) bool {
	if o.requestLock != nil {
		return *o.requestLock
	}
	_, hasDeadline := ctx.Deadline()
	return o.locks != nil && (hasDeadline || o.waitAtMost > 0 || ctx.Value(http.ServerContextKey) != nil)
}

// errMarked means that the session of a lock was drained or cordoned before the grant.
var errMarked = errors.New("the session is drained or cordoned")

// acquireLock is acquire for a request lock, whose caller cannot move to another
// replica. It continues under another session when its own is lost or can get no grant.
func acquireLock(ctx context.Context, mon *sessionMonitor, key string, o acquireOptions) (*Lease, error) {
	closed, end := o.locks.BeginLock()
	defer end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	refusal := func() error { return haltError(ErrShutDown) }
	defer context.AfterFunc(closed, func() { cancel(refusal()) })()
	for closed.Err() == nil && ctx.Err() == nil {
		if o.locks.Yielded(key) {
			return nil, haltError(mon.refresh())
		}
		l, err := acquire(ctx, mon, key, o)
		if !errors.Is(err, errMarked) && !errors.Is(err, ErrSessionLost) {
			return l, err
		}
	}
	return nil, cmp.Or(context.Cause(ctx), refusal())
}

// yields reports whether the holder keeps its lease until it is told to stop, and was told. Unlike
// a request, such work asks for the key again at once, and a drain must move it to another replica.
func (l *Lease) yields() bool {
	cause := context.Cause(l.ctx)
	return l.watched.Load() && syncutil.IsClosed(l.draining) || errors.Is(cause, ErrDrained) || errors.Is(cause, ErrShutDown)
}

// marked reports whether a session is drained or cordoned.
func marked(v *fsm.View, session string) bool {
	s, ok := v.Session(session)
	return ok && (s.Draining() || s.Cordoned())
}
