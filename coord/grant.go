package coord

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// grant is a key that was granted to, or is still requested by, a holder in this process. The work
// sees it through a Lease.
type grant struct {
	c         Cluster
	session   *lease.Session
	holder    string
	kind      fsm.HolderKind // of holder
	requested string         // the key of the queue
	unclaim   func()         // lets the node release the grant if this holder has not

	// These are set when the key is granted, and do not change afterwards.
	key   string // differs from requested if a slot was granted
	slot  int
	token uint64

	// acquireCtx is cancelled when the acquire must stop: the caller's context is done, the
	// instance halts or the session is ending. The receiver of the grant must call its end
	// method.
	acquireCtx *scope

	// These are set by open, before any work starts.
	ctx          context.Context // cancelled when the work must stop
	cancel       context.CancelCauseFunc
	drainTimeout time.Duration // from the request to finish until ctx is cancelled
	killTimeout  time.Duration // from then until the work is stuck
	handle       *handle       // nil if a Runner manages the grant

	pulse stall.Pulse   // see Lease.Heartbeat
	load  meter.Counter // see Lease.AddLoad

	checkpointing chan struct{} // holds a value while Checkpoint runs
	sequence      uint64        // of the last attempt to write a checkpoint; guarded by checkpointing

	// The calls under the grant share these with its stop controller.
	hung         chan hang                  // to the controller
	stalled      atomic.Pointer[stalledRun] // set by the controller before it cancels ctx; never cleared
	innermost    atomic.Pointer[goroutines] // of the innermost call; nil between calls
	callCanceled atomic.Bool                // a call was canceled by itself, and is within its kill timeout
	declaredCode atomic.Uint32              // a work.Code; see DeclareCode
}

// receive records the lease that was granted.
func (g *grant) receive(key string, token uint64) {
	g.key, g.token = key, token
	if key != g.requested {
		_, g.slot, _ = slotkey.Split(key)
	}
}

// open readies the grant for work, and returns its Lease. The lease's context has the values of ctx.
func (g *grant) open(ctx context.Context, drainTimeout, killTimeout time.Duration) *Lease {
	g.ctx, g.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	g.drainTimeout, g.killTimeout = drainTimeout, killTimeout
	g.checkpointing = make(chan struct{}, 1)
	g.hung = make(chan hang)
	return newLease(g, context.Background())
}

// status returns the status of the grant in v.
func (g *grant) status(v *fsm.View) (grantStatus, *fsm.Lease) {
	return lookupGrant(v, g.key, g.session.ID(), g.token)
}

func (g *grant) code() work.Code { return work.Code(g.declaredCode.Load()) }

// stuckAfter returns how long cancelled work may take to return. External work is killed only at the
// kill timeout, and then needs time to end.
func (g *grant) stuckAfter() time.Duration {
	if g.code() == work.GoCode {
		return g.killTimeout
	}
	return g.killTimeout + g.c.Holder().Timing.StopBudget
}

// stack returns where the work is. It may be called from any goroutine.
func (g *grant) stack() string {
	call := g.innermost.Load()
	switch {
	case g.handle != nil:
		return callers(g.handle.acquiredAt)
	case call == nil:
		return "(not running)"
	case g.code() != work.GoCode:
		return "The work has not ended after it was killed. A command may be blocked in the kernel, or belong to another user.\n" + call.stack()
	}
	return call.stack()
}

// release releases the grant by its token, and records the failure of its run unless that is nil. A
// nil result means that this call released it. fsm.ErrStaleToken and fsm.ErrSessionExpired mean that
// it had already ended. After any other error it may still be held.
func (g *grant) release(ctx context.Context, timeout time.Duration, failure error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	release := &fsm.Release{Key: g.key, Token: g.token, SessionId: g.session.ID()}
	if g.kind == fsm.HolderSpread { // the next owner of a singleton depends on this
		release.SessionLost = g.session.Ending().Err() != nil
	}
	if failure != nil {
		release.Failure = fsm.Clip(cmp.Or(fmt.Sprint(failure), "failed"), fsm.MaxFailureBytes)
	}
	res, err := g.c.Submit(ctx, release)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return err
}
