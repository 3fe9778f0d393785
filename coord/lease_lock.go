package coord

import (
	"cmp"
	"context"
	"errors"
	"net/http"

	"github.com/miwnode/miwnode/fsm"
)

// AllowRequestLocks lets [Acquire] take request locks. miwnode.App.Acquire always passes it.
func AllowRequestLocks() AcquireOption { return func(o *acquireOptions) { o.allowsRequestLock = true } }

// RequestLock sets whether a call of miwnode.App.Acquire is a request lock, which a drained or
// stopping replica still grants. Without [AllowRequestLocks], [Acquire] refuses RequestLock(true).
func RequestLock(on bool) AcquireOption { return func(o *acquireOptions) { o.requestLock = &on } }

// isRequestLock reports whether a call with these options is a request lock or a background job.
func (o *acquireOptions) isRequestLock(ctx context.Context) bool {
	if o.requestLock != nil {
		return *o.requestLock
	}
	_, hasDeadline := ctx.Deadline()
	return o.allowsRequestLock && (hasDeadline || o.waitAtMost > 0 || ctx.Value(http.ServerContextKey) != nil)
}

// errMarked means that the session of a lock was drained or cordoned before the grant.
var errMarked = errors.New("the session is drained or cordoned")

// grantKey is the context key of the grant under which a Runner's work takes place.
type grantKey struct{}

// grantOf returns the grant for the context of a run or of its lease, and otherwise nil.
func grantOf(ctx context.Context) *grant {
	g, _ := ctx.Value(grantKey{}).(*grant)
	return g
}

// InRun reports whether ctx derives from the context of a run or of its lease.
func InRun(ctx context.Context) bool { return grantOf(ctx) != nil }

// forRun returns the options of a lock that a run takes. ok is false if the call is not one.
func (o acquireOptions) forRun(ctx context.Context, c Cluster) (_ acquireOptions, ok bool) {
	owner := grantOf(ctx)
	backgroundJob := o.requestLock != nil && !*o.requestLock
	if owner == nil || owner.c.InstanceID() != c.InstanceID() || backgroundJob {
		return o, false
	}
	if o.owner = owner; o.drainTimeout == c.Holder().Timing.DrainTimeout {
		o.drainTimeout = max(o.drainTimeout, owner.drainTimeout)
	}
	return o, true
}

// obtain acquires key as the lock of a run, as a request lock or as a background job.
func obtain(ctx context.Context, c Cluster, key string, o acquireOptions) (*Lease, error) {
	if o, ok := o.forRun(ctx, c); ok {
		// A caller that outlives the run continues like any other.
		if l, err := acquireLock(ctx, o.owner.ctx, c, key, o); err == nil || o.owner.ctx.Err() == nil {
			return l, err
		}
	}
	switch {
	case !o.isRequestLock(ctx):
		return acquire(ctx, c, key, o)
	case !o.allowsRequestLock:
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "coord.Acquire takes no request locks: use App.Acquire")
	}
	closed, end := c.Holder().Locks.Begin()
	defer end()
	return acquireLock(ctx, closed, c, key, o)
}

// acquireLock is acquire for a caller that cannot move to another replica. Until closed is done, it
// continues under another session when its own is lost or can get no grant.
func acquireLock(ctx, closed context.Context, c Cluster, key string, o acquireOptions) (*Lease, error) {
	o.forLock = true
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	refusal := func() error { return haltError(ErrShutDown) }
	defer context.AfterFunc(closed, func() { cancel(refusal()) })()
	for closed.Err() == nil && ctx.Err() == nil {
		if o.owner == nil && c.Holder().Locks.Yielded(key) {
			return nil, haltError(c.Holder().HaltCause())
		}
		l, err := acquire(ctx, c, key, o)
		if !errors.Is(err, errMarked) && !errors.Is(err, ErrSessionLost) {
			return l, err
		}
	}
	return nil, cmp.Or(context.Cause(ctx), refusal())
}

// yields reports whether the holder keeps its lease until it is told to stop, and was told. Unlike
// a request, such work asks for the key again at once, and a drain must move it to another replica.
func (l *Lease) yields() bool {
	return l.watched.Load() && l.drain.Err() != nil || drainTimedOut(l.ctx)
}

// drainTimedOut reports whether the drain timeout has cancelled the context of a lease.
func drainTimedOut(ctx context.Context) bool {
	cause := context.Cause(ctx)
	return errors.Is(cause, ErrDrained) || errors.Is(cause, ErrShutDown)
}

// marked reports whether a session is drained or cordoned.
func marked(v *fsm.View, session string) bool {
	s, ok := v.Session(session)
	return ok && (s.Draining() || s.Cordoned())
}
