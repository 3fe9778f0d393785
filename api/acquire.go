package api

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
	"github.com/miwnode/miwnode/internal/wire"
)

// acquire acquires a lease, immediately or after waiting in the key's queue.
func (c *call) acquire(req wire.AcquireRequest) (any, int, error) {
	op, err := c.acquireCommand(req)
	if err != nil {
		return nil, 0, err
	}
	if req.Wait > 0 {
		if err := c.h.waiters.acquire(); err != nil {
			return nil, 0, err
		}
		defer c.h.waiters.release()
	}
	began := time.Now()
	c.setDeadline(began.Add(c.timeoutOr(time.Duration(req.Wait) + defaultTimeout)))
	req.Holder = op.Holder
	w := pendingAcquire{c: c, req: req, ref: rand.Uint64() | 1}
	op.Ask = w.ref
	res, err := c.propose(op)
	if err != nil {
		w.withdrawIfUncertain(err)
		return nil, 0, withHolder(c.node.View(), err)
	}
	granted := grantOf(op.Key, res.GetSlotKey(), res.GetToken())
	if res.GetQueued() {
		c.releaseBody()
		if granted, err = w.wait(time.Until(began.Add(time.Duration(req.Wait)))); err != nil {
			return nil, 0, err
		}
	}
	return w.deliver(granted)
}

// grantOf returns the response to an acquire of key, without its revision. leaseKey may be empty
// unless the lease is that of a slot.
func grantOf(key, leaseKey string, token uint64) wire.Acquired {
	granted := wire.Acquired{Key: cmp.Or(leaseKey, key), Token: token, Inherit: true}
	if granted.Key != key {
		_, slot, _ := slotkey.Split(leaseKey)
		granted.Slot = &slot
	}
	return granted
}

// acquireCommand checks req and returns its command.
func (c *call) acquireCommand(req wire.AcquireRequest) (*fsm.Acquire, error) {
	if req.Key != "" && strings.TrimSpace(req.Key) == "" {
		return nil, invalid("key must not be blank")
	}
	if strings.HasPrefix(req.Key, "miw/") {
		return nil, invalid("key %q: the prefix miw/ is reserved", req.Key)
	}
	if err := c.checkKeys(req.Key); err != nil {
		return nil, err
	}
	if req.Wait < 0 || time.Duration(req.Wait) > wire.MaxTimeout {
		return nil, invalid("wait is %v: it must be between 0s and %v", req.Wait, wire.MaxTimeout)
	}
	delay, err := millis("lock_delay", req.LockDelay, wire.MaxTimeout)
	if err != nil {
		return nil, err
	}
	hold, err := millis("min_hold", req.MinHold, fsm.MaxMinHold)
	if err != nil {
		return nil, err
	}
	if err := slotkey.CheckLimit(req.Limit); err != nil && req.Limit != 0 {
		return nil, invalid("%v", err)
	}
	holder := storedHolder(c.node.View(), req.Key, req.SessionID, req.Holder)
	op := &fsm.Acquire{Key: req.Key, SessionId: req.SessionID, Holder: holder, Wait: req.Wait > 0, LockDelayMs: delay, MinHoldMs: hold}
	if req.Limit > 1 {
		op.Limit = uint32(req.Limit)
	}
	return op, nil
}

// pendingAcquire is an acquire that has been proposed and has no response yet.
type pendingAcquire struct {
	c   *call
	req wire.AcquireRequest // with the stored name of its holder
	ref uint64              // identifies this request in CancelWait
}

// wait returns the grant once the local replica shows it.
func (w *pendingAcquire) wait(left time.Duration) (wire.Acquired, error) {
	wake, stop := w.c.node.Watch(fsm.GrantTopic(w.req.Key, w.req.SessionID, w.req.Holder), fsm.SessionTopic(w.req.SessionID))
	defer stop()
	timer := time.NewTimer(left)
	defer timer.Stop()
	hangUpCheck := time.NewTicker(hangUpCheckInterval)
	defer hangUpCheck.Stop()
	for {
		if granted, over, err := w.check(); over || err != nil {
			return granted, err
		}
		select {
		case <-wake:
		case <-hangUpCheck.C:
			if hungUp(w.c.r.Context()) {
				w.c.w.Header().Set("Connection", "close") // drop any pipelined request too
				w.withdraw()
				return wire.Acquired{}, context.Canceled
			}
		case <-timer.C:
			return wire.Acquired{}, w.leaveQueue(fsm.Errorf(fsm.CodeWaitTimeout, "%q was not free within %v", w.req.Key, w.req.Wait))
		case <-w.c.node.Closing():
			return wire.Acquired{}, w.leaveQueue(fsm.Errorf(fsm.CodeClosing, "this node is shutting down; use another node"))
		case <-w.c.context().Done():
			if w.c.r.Context().Err() != nil {
				w.withdraw()
				return wire.Acquired{}, w.c.r.Context().Err()
			}
			return wire.Acquired{}, w.leaveQueue(fsm.Errorf(fsm.CodeWaitTimeout, "%q was not free within the call's timeout", w.req.Key))
		}
	}
}

// check reports the state of the wait in the local replica.
func (w *pendingAcquire) check() (granted wire.Acquired, over bool, err error) {
	view := w.c.node.View()
	l, held := view.Grant(w.req.Key, w.req.SessionID, w.req.Holder)
	if held && (l.State == fsm.Held || l.State == fsm.Transferring) && l.KeptFor(w.ref) {
		return grantOf(w.req.Key, l.Key, l.Token), true, nil
	}
	if view.Waiting(w.req.Key, w.req.SessionID, w.req.Holder) {
		return wire.Acquired{}, false, nil
	}
	if _, live := view.Session(w.req.SessionID); !live {
		return wire.Acquired{}, true, fsm.Errorf(fsm.CodeSessionExpired, "the session ended while it waited for %q", w.req.Key)
	}
	return wire.Acquired{}, true, fsm.Errorf(fsm.CodeStaleToken, "the wait for %q is over: the lease was granted and has already ended, or another call of the same holder left the queue", w.req.Key)
}

// deliver responds with the grant, or withdraws the acquire if the client has disconnected.
func (w *pendingAcquire) deliver(granted wire.Acquired) (any, int, error) {
	if w.c.r.Context().Err() != nil {
		w.withdraw()
		return nil, 0, w.c.r.Context().Err()
	}
	// From here on the grant stays, even if the write fails: the client may have read the token and
	// started to work. If it has not, its next keep-alive lists the grant.
	granted.Revision = w.c.node.View().Revision()
	w.c.h.writeJSON(w.c.w, http.StatusOK, granted)
	return nil, 0, nil
}

// leaveQueue withdraws the acquire and returns why. If the withdrawal cannot be confirmed, it
// returns uncertain instead, because the queue entry or a grant may still exist.
func (w *pendingAcquire) leaveQueue(why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(w.c.r.Context()), w.timeLeft())
	defer cancel()
	if err := w.cancel(ctx); err != nil {
		uncertain := fsm.Errorf(fsm.CodeUncertain, "%v; the request may still be in the queue, because withdrawing it failed: %v", why, err)
		w.withdrawIfUncertain(uncertain)
		return uncertain
	}
	return why
}

// withdrawIfUncertain withdraws the acquire in the background after an uncertain outcome,
// because the client will make a new request. A connected client that sent an Idempotency-Key
// will repeat this request instead, so its result is kept.
func (w *pendingAcquire) withdrawIfUncertain(err error) {
	if fsm.CodeOf(err) == fsm.CodeUncertain && (w.c.r.Header.Get("Idempotency-Key") == "" || w.c.r.Context().Err() != nil) {
		go w.withdraw()
	}
}

// timeLeft returns the time until the request's deadline, but at least a second.
func (w *pendingAcquire) timeLeft() time.Duration {
	return max(time.Until(w.c.deadline), time.Second)
}

// withdraw leaves the queue, or releases a grant that the client has not seen. It does not
// depend on the request's context.
func (w *pendingAcquire) withdraw() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(w.c.r.Context()), withdrawTimeout)
	defer cancel()
	if err := w.cancel(ctx); err != nil {
		w.c.h.log.Warn("cannot withdraw an abandoned acquire; it remains until its session ends", "key", w.req.Key, "error", err)
	}
}

// cancel withdraws only this request's claim. It does not release an earlier grant, or one
// that another request of the same holder is waiting for or has received.
func (w *pendingAcquire) cancel(ctx context.Context) error {
	_, err := w.c.h.propose(ctx, &fsm.CancelWait{
		Key: w.req.Key, SessionId: w.req.SessionID, Holder: w.req.Holder, Ask: w.ref,
	})
	switch fsm.CodeOf(err) {
	case fsm.CodeSessionExpired, fsm.CodeNotFound:
		return nil
	}
	return err
}
