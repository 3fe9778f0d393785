package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/cancelcause"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Lease is one grant of a key. It must be released, even after it was lost.
type Lease struct {
	s        *Session
	key      string
	slot     int
	token    uint64
	revision uint64 // a revision at which the grant had been made
	ctx      context.Context
	cancel   context.CancelCauseFunc
	draining chan struct{}
	released chan struct{} // closed once no work runs under the lease
	pulse    stall.Pulse
	load     meter.Counter

	trackedAt time.Duration // when the client learned of the grant, on c.now

	// The rest is guarded by the client's mutex.
	lockDelay  time.Duration
	renewing   bool          // it is valid until Session.renewedUntil
	until      time.Duration // its validity otherwise; 0 until it inherits some or a keep-alive lists it
	ended      error         // why the lease is no longer renewed, or nil
	drainTimer *time.Timer
	failure    string // reported with the release
	releases   int    // requests in flight
	freed      bool   // the cluster has responded that the grant is over

	checkpointer *checkpointer // nil until the lease uses checkpoints
}

// track adds a grant to the session. The caller holds c.mu.
func (s *Session) track(key string, token, revision uint64) *Lease {
	l := &Lease{s: s, key: key, token: token, revision: revision, draining: make(chan struct{}), released: make(chan struct{})}
	ctx, cancel := context.WithCancelCause(context.Background())
	l.ctx, l.cancel = ctx, func(cause error) { cancel(cancelcause.Canceled(cause)) }
	l.trackedAt = s.c.now()
	s.leases[token] = l
	if lookup := s.lookups[token]; lookup != nil {
		lookup.Stop()
		delete(s.lookups, token)
	}
	s.unsettled[token] = struct{}{}
	if s.ctx.Err() != nil {
		l.end(context.Cause(s.ctx))
	}
	return l
}

// Key returns the leased key. That of a workload is GROUP/WORKLOAD, and that of a lease acquired
// with a [Limit] above 1 is KEY#SLOT.
func (l *Lease) Key() string { return l.key }

// Slot returns the lease's slot, from 0 to one less than its [Limit]. Without a limit it is 0.
func (l *Lease) Slot() int { return l.slot }

// Token returns the fencing token. Each grant of a key has a larger token than the previous
// one.
func (l *Lease) Token() uint64 { return l.token }

// Context returns a context that is cancelled when the work under the lease must stop. Its
// cause matches ErrLost, ErrRevoked, ErrMoved, ErrStalled, ErrClosed or ErrReleased, and also
// context.Canceled. The client normally learns of a revocation or a move at once, and otherwise with
// the next keep-alive: within a fifth of the TTL, and at most 2s.
func (l *Lease) Context() context.Context { return l.ctx }

// Draining returns a channel that is closed when the work should finish what it is doing and
// start nothing new. That is Config.DrainTimeout before the context is cancelled if the lease
// is requested back or Join stops, and at the same time otherwise.
func (l *Lease) Draining() <-chan struct{} { return l.draining }

// Valid reports whether this process may still act under the lease. It reads the clock, so
// unlike the context it is accurate immediately after a pause. It sends no request.
func (l *Lease) Valid() bool {
	l.s.c.mu.Lock()
	defer l.s.c.mu.Unlock()
	l.expire(l.s.c.now())
	return l.ended == nil
}

// Remaining returns the time within which the work must have stopped, unless the lease is
// renewed. After that, the key may have another holder.
func (l *Lease) Remaining() time.Duration {
	l.s.c.mu.Lock()
	defer l.s.c.mu.Unlock()
	if syncutil.IsClosed(l.released) {
		return 0
	}
	return max(0, min(l.validUntil(), l.s.validUntil)-l.s.c.now())
}

// Renewed returns a channel that is closed at the next confirmed keep-alive. With Remaining, it
// can feed a watchdog outside this process.
func (l *Lease) Renewed() <-chan struct{} { return l.s.renewed.Wait() }

// Release gives up the lease. Call it once the work has stopped; it may be called again. It
// waits at most Config.Timeout for the cluster to confirm, and returns ErrLost if the session
// has ended. After any other error, the client keeps trying in the background.
func (l *Lease) Release(ctx context.Context) error { return l.release(ctx, "") }

func (l *Lease) release(ctx context.Context, failure string) error {
	c := l.s.c
	c.mu.Lock()
	if l.vacate() {
		l.failure = cmp.Or(l.failure, failure)
	}
	l.releases++
	c.mu.Unlock()
	err := l.sendRelease(ctx, nil)
	if l.s.dedicated {
		l.s.closeInBackground() // this also ends a grant whose release has failed
	}
	return err
}

// sendRelease releases the grant by its token, so a late request cannot end a later grant.
// The caller has counted it in l.releases.
func (l *Lease) sendRelease(ctx context.Context, retry func(error) bool) (err error) {
	c := l.s.c
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		l.releases--
		if l.freed { // its session may have ended since
			err = nil
		}
		l.freed = err == nil
	}()
	ctx, cancel, valid := l.s.cleanupContext(ctx)
	defer cancel()
	if !valid {
		return fmt.Errorf("release %q: %w: its session has ended", l.key, ErrLost)
	}
	if ctx.Err() != nil {
		l.s.renewSoon() // its response leads to another release
		return context.Cause(ctx)
	}
	c.mu.Lock()
	body := releaseRequest{Key: l.key, Token: l.token, SessionID: l.s.id, Failure: l.failure}
	c.mu.Unlock()
	err = c.sendRelease(ctx, body, retry)
	if codeOf(err) == "stale_token" { // an earlier attempt released it, or it was revoked
		return nil
	}
	return err
}

// claim waits until the lease is confirmed and no other Lease of its key is in use in this
// client, and then marks it as in use. It returns ErrHeld if that other Lease outlasts limit,
// which may be nil.
func (l *Lease) claim(ctx context.Context, limit <-chan time.Time) error {
	c := l.s.c
	for {
		renewed := l.Renewed()
		c.mu.Lock()
		if l.confirmed() {
			l.expire(c.now())
		}
		ended, confirmed, previous, failure := l.ended, l.confirmed(), c.inUse[l.key], l.s.failure
		if ended == nil && confirmed && previous == nil {
			c.inUse[l.key] = l
			c.mu.Unlock()
			return nil
		}
		c.mu.Unlock()
		var vacated <-chan struct{}
		var timeUp <-chan time.Time
		switch {
		case ended != nil:
			return ended
		case l.ctx.Err() != nil && confirmed:
			return context.Cause(l.ctx)
		case ctx.Err() != nil && confirmed:
			return context.Cause(ctx)
		case ctx.Err() != nil:
			return unavailable(ctx, failure)
		case confirmed:
			vacated, timeUp = previous.released, limit
		}
		select {
		case <-renewed:
		case <-vacated:
		case <-timeUp:
			return heldLocally(l.key)
		case <-l.ctx.Done():
		case <-ctx.Done():
		}
	}
}

func heldLocally(key string) error {
	return fmt.Errorf("%w: this client has not released its lease on %q", ErrHeld, key)
}

// The caller of the methods below holds the client's mutex.

func (l *Lease) validUntil() time.Duration {
	if l.renewing {
		return l.s.renewedUntil
	}
	return l.until
}

// detach keeps the lease's validity from growing with that of the session's other leases.
func (l *Lease) detach() {
	l.until, l.renewing = l.validUntil(), false
	l.s.unsettled[l.token] = struct{}{}
}

func (l *Lease) confirmed() bool { return l.validUntil() != 0 }

func (l *Lease) stopAt() time.Duration { return l.validUntil() - stopBudget(l.s.c.cfg.TTL) }

// update applies a keep-alive that lists the lease, and that is trusted until the given time.
// The lease must be detached.
func (l *Lease) update(state string, until, now time.Duration) {
	switch {
	case syncutil.IsClosed(l.released):
		l.releaseInBackground()
	case errors.Is(l.ended, ErrLost) && now >= l.validUntil()+l.s.c.cfg.TTL+l.lockDelay:
		// The session has recovered, and would keep the key for a lease that should have expired.
		// A release starts no lock delay, so that has to pass first.
		l.releaseInBackground()
	case state != "held" && state != "transferring":
		l.end(ErrRevoked)
	case l.ended == nil && now < until-stopBudget(l.s.c.cfg.TTL):
		l.until = max(l.until, until)
		if state == "transferring" {
			l.drain(ErrMoved)
		}
	}
}

func (l *Lease) expire(now time.Duration) {
	if l.ended == nil && l.confirmed() && now >= l.stopAt() {
		l.end(l.s.notRenewed())
	}
}

// drain asks the work to finish. The lease is still renewed.
func (l *Lease) drain(cause error) {
	if syncutil.IsClosed(l.draining) {
		return
	}
	if d := l.s.c.cfg.DrainTimeout; d > 0 {
		l.drainTimer = time.AfterFunc(d, func() { l.cancel(cause) })
	} else {
		l.cancel(cause)
	}
	close(l.draining)
}

// end tells the work to stop. The lease never becomes valid again.
func (l *Lease) end(cause error) {
	if l.ended != nil {
		return
	}
	l.ended = cause
	l.detach()
	l.cancel(cause)
	if l.checkpointer != nil {
		l.checkpointer.cancel(cause)
	}
	if l.drainTimer != nil {
		l.drainTimer.Stop()
	}
	if !syncutil.IsClosed(l.draining) {
		close(l.draining)
	}
}

// vacate records that no work runs under the lease, and reports whether that is new.
func (l *Lease) vacate() bool {
	if syncutil.IsClosed(l.released) {
		return false
	}
	l.end(ErrReleased)
	close(l.released)
	if l.s.c.inUse[l.key] == l {
		delete(l.s.c.inUse, l.key)
	}
	return true
}

// abandon gives up a grant under which no work has started.
func (l *Lease) abandon() {
	l.vacate()
	l.releaseInBackground()
}

func (l *Lease) releaseInBackground() {
	if l.releases > 0 || l.freed { // a keep-alive may be older than the release
		return
	}
	l.releases++
	go func() {
		if err := l.sendRelease(l.s.ctx, always); err != nil && l.s.ctx.Err() == nil && !errors.Is(err, ErrLost) {
			l.s.c.cfg.Logger.Warn("cannot release a lease; retrying", "key", l.key, "token", l.token, "error", err)
		}
	}()
}
