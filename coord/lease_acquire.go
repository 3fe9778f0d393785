package coord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/miwnode/miwnode/fsm"
)

// leaveTimeout bounds how long a seeker that gave up tries to leave the queue.
// What it can't undo, the node does: a grant that nobody claims is given back.
const leaveTimeout = 2 * time.Second

// errPlaceLost: the copy shows neither the place in the queue nor the grant.
var errPlaceLost = errors.New("place in the queue lost")

// holders numbers the holders of this process, so that no two share a name and
// a late retry of one can't touch what another got.
var holders atomic.Uint64

func newHolder(kind string) string { return kind + "-" + strconv.FormatUint(holders.Add(1), 10) }

// acquirer asks for one key.
type acquirer struct {
	monitor   *sessionMonitor
	key       string
	kind      string // first part of the holder's name
	wait      bool
	lockDelay time.Duration
	// next, if set, is called whenever the copy shows the seeker first in line.
	onFirstInLine func()
	// runCleanup runs the leaving of the queue; it may do so in the background.
	runCleanup func(leave func())
}

// grant is a grant to a holder of this process.
type grant struct {
	key, holder string
	session     *session
	token       uint64
	unclaim     func()
	// acquireCtx ends when the asking must: with its ctx, a halt of the instance,
	// the session. Who got the seat ends it.
	acquireCtx *scope
}

// drop ends the claim and gives the session up. It must be called once.
func (g *grant) drop() {
	g.unclaim()
	g.session.unref()
}

// status reads the standing of the grant from the copy.
func (g *grant) status(v *fsm.View) (grantStatus, *fsm.Lease) {
	return lookupGrant(v, g.key, g.session.id, g.token)
}

// release releases the grant by its token, whatever becomes of ctx. nil means that
// it was released by this call. A refusal (fsm.ErrStaleToken, of a dead session
// fsm.ErrSessionExpired) means that it had ended before; everything else that
// it may still be there.
func (g *grant) release(ctx context.Context, timeout time.Duration) error {
	return g.releaseWithFailure(ctx, timeout, nil)
}

// releaseWithFailure is free after a run that failed, which the release says.
func (g *grant) releaseWithFailure(ctx context.Context, timeout time.Duration, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	release := &fsm.Release{Key: g.key, Token: g.token, SessionId: g.session.id}
	if failure != nil && g.session.monitor.supportsGroups() {
		release.Failure = fsm.Clip(cmp.Or(failure.Error(), "failed"), fsm.MaxFailureBytes)
	}
	res, err := g.session.monitor.c.Submit(ctx, release)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	return err
}

// acquire returns with the grant, or with the reason why there is none; then the
// place in the queue has been, or is being, given up.
func (a *acquirer) acquire(ctx context.Context) (*grant, error) {
	for {
		g, err := a.try(ctx)
		if !errors.Is(err, errPlaceLost) {
			return g, err
		}
		if err := pause(ctx, 50*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

// try seeks under one session, as one holder.
func (a *acquirer) try(ctx context.Context) (*grant, error) {
	c := a.monitor.c
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if cause := a.monitor.refresh(); cause != nil {
		return nil, haltError(cause)
	}
	scoped := within(ctx, a.monitor.halted())
	id, err := c.Session(scoped)
	if err = contextError(scoped, err); err != nil {
		scoped.end()
		return nil, fmt.Errorf("wait for a session with trust: %w", err)
	}
	g := &grant{key: a.key, session: a.monitor.session(id), holder: newHolder(a.kind), acquireCtx: scoped}
	scoped.also(g.session.ending)
	g.unclaim = c.Claim(a.key, g.holder)

	res, err := c.Submit(scoped, &fsm.Acquire{
		Key: a.key, SessionId: id, Holder: g.holder, Wait: a.wait, LockDelayMs: a.lockDelay.Milliseconds(),
	})
	applied := true // perhaps
	if err == nil {
		err, applied = fsm.ResultErr(res), res.Code == 0
	}
	switch {
	case err == nil && !res.Queued:
		g.token = res.Token
		return g, nil
	case err == nil:
		if err = a.waitInQueue(g); err == nil {
			return g, nil
		}
		_, applied = c.View().Session(id) // else everything of it is gone
		applied = applied && !errors.Is(err, errPlaceLost)
	case errors.Is(err, fsm.ErrSessionExpired):
		err, applied = ErrSessionLost, false
	case errors.Is(err, fsm.ErrStaleToken): // granted under a former sending of this request, and gone again
		err, applied = errPlaceLost, false
	default:
		applied = applied && !errors.Is(err, fsm.ErrNoQuorum)
		err = contextError(scoped, err)
	}
	scoped.end()
	if applied {
		a.runCleanup(func() { g.cancelWait(ctx, c) })
	} else {
		g.drop()
	}
	return nil, err
}

// waitInQueue waits in the queue until the key is granted.
func (a *acquirer) waitInQueue(g *grant) error {
	c := a.monitor.c
	// A grant wakes only the one that got it; who wants to know its rank
	// watches the queue as well.
	topics := []string{fsm.GrantTopic(g.key, g.session.id, g.holder)}
	if a.onFirstInLine != nil {
		topics = append(topics, fsm.QueueTopic(g.key))
	}
	wake, unwatch := c.Watch(topics...)
	defer unwatch()
	for {
		v := c.View()
		if l, ok := v.Lease(g.key); ok && l.SessionID == g.session.id && l.Holder == g.holder {
			g.token = l.Token
			return nil
		}
		if !v.Waiting(g.key, g.session.id, g.holder) {
			if _, live := v.Session(g.session.id); !live {
				return ErrSessionLost
			}
			return errPlaceLost
		}
		if a.onFirstInLine != nil && firstInLine(v, g) {
			a.onFirstInLine()
		}
		select {
		case <-wake:
		case <-g.acquireCtx.Done():
			return contextError(g.acquireCtx, nil)
		}
	}
}

// cancelWait gives up the place in the queue, and the grant that may have come of it.
func (g *grant) cancelWait(ctx context.Context, c Cluster) {
	defer g.drop()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
	defer cancel()
	// The node gives back what this could not: nobody claims it any more.
	_, _ = c.Submit(ctx, &fsm.CancelWait{Key: g.key, SessionId: g.session.id, Holder: g.holder})
}

// firstInLine tells whether the next grant of the key would go to p.
func firstInLine(v *fsm.View, g *grant) bool {
	for w := range v.Waiters(g.key) {
		if w.SessionID == g.session.id {
			return w.Holder == g.holder
		}
		if s, ok := v.Session(w.SessionID); ok && !s.Draining() && !s.Cordoned() {
			return false
		}
	}
	return false
}

// contextError says why a call under ctx failed. The end of ctx outranks what the
// call made of it, but keeps the word on whether the command was applied.
func contextError(ctx context.Context, err error) error {
	if ctx.Err() == nil {
		return err
	}
	cause := context.Cause(ctx)
	switch {
	case errors.Is(cause, ErrDrained), errors.Is(cause, ErrShutDown):
		return haltError(cause)
	case errors.Is(cause, ErrSessionLost), err == nil, errors.Is(err, cause):
		return cause
	}
	return fmt.Errorf("%w (%w)", err, cause)
}

// haltError is what an acquire answers on an instance that takes nothing new.
func haltError(cause error) error {
	if errors.Is(cause, ErrShutDown) {
		return fsm.Errorf(fsm.CodeClosing, "the node is leaving: it takes nothing new")
	}
	return fsm.Errorf(fsm.CodeDraining, "the instance drains: it takes nothing new")
}

// checkKey refuses what can't be a key, and the product's own names.
func checkKey(key string) error {
	switch {
	case strings.TrimSpace(key) == "":
		return fsm.Errorf(fsm.CodeInvalidArgument, "key is empty")
	case len(key) > 512:
		return fsm.Errorf(fsm.CodeInvalidArgument, "key has %d bytes: at most 512", len(key))
	case !utf8.ValidString(key):
		return fsm.Errorf(fsm.CodeInvalidArgument, "key is not valid UTF-8")
	case strings.ContainsFunc(key, unicode.IsControl):
		return fsm.Errorf(fsm.CodeInvalidArgument, "key %q has control characters", key)
	case strings.HasPrefix(key, "miw/"):
		return fsm.Errorf(fsm.CodeInvalidArgument, "key %q: names that begin with miw/ are the product's own", key)
	}
	return nil
}
