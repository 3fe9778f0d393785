package client

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// renewEvery returns the interval between keep-alives.
func renewEvery(ttl time.Duration) time.Duration { return min(2*time.Second, ttl/5) }

// stopBudget returns how long before the end of its validity a lease's context is cancelled.
func stopBudget(ttl time.Duration) time.Duration { return min(time.Second, ttl/8) }

// suspendCheck returns how late a session may act because the host was suspended.
func suspendCheck(ttl time.Duration) time.Duration { return stopBudget(ttl) / 2 }

// checkTTL returns an error if a lease would be lost before its next keep-alive is sent. A node
// trusts a session for its TTL less the node's margin.
func checkTTL(ttl, trustedFor time.Duration) error {
	if trustedFor > renewEvery(ttl)+stopBudget(ttl) {
		return nil
	}
	margin := ttl - trustedFor
	return fmt.Errorf("a TTL of %v is too short for the node's margin of %v: raise the TTL to %v, or lower the node's --margin", ttl, margin, min(2*margin, maxTTL))
}

// keepAliveResult is the outcome of one keep-alive.
type keepAliveResult struct {
	sent time.Duration
	resp keepAliveResponse
	err  error
}

func (s *Session) keepAliveRequest(retry func(error) bool) request {
	return request{method: "POST", path: s.path() + "/keepalive", timeout: s.c.cfg.TTL / 3, retry: retry, timed: true}
}

// renewSoon requests a keep-alive that is sent after the call.
func (s *Session) renewSoon() {
	syncutil.Notify(s.kick)
}

// deadlineLoop enforces the session's deadlines and requests its keep-alives until it ends. It
// never waits for the network.
func (s *Session) deadlineLoop() {
	c := s.c
	defer s.ticker.Stop()
	defer s.timer.Stop()
	for {
		select {
		case <-s.ctx.Done():
			if cause := context.Cause(s.ctx); errors.Is(cause, ErrLost) {
				c.cfg.Logger.Warn("session lost", "error", cause)
				go s.closeLost()
			}
			return
		case <-s.ticker.C:
		case <-s.timer.C:
		}
		c.mu.Lock()
		s.advance(c.now())
		c.mu.Unlock()
	}
}

// advance does what is due at now, and sets the timer for what is next. The caller holds c.mu.
//
// An early keep-alive does not postpone the regular one. Members that are granted workloads at the
// same moment would otherwise send all later keep-alives together.
func (s *Session) advance(now time.Duration) {
	next := min(s.expire(now), s.watchIfNeeded(now))
	if now >= s.renewAt {
		// Rounding down on the wall clock makes the keep-alives of many clients arrive in groups.
		// Waking up for each one costs a server more than serving it.
		tick := s.interval / 20
		s.renewAt = now + s.interval - tick + syncutil.UntilTick(tick)
		s.renewSoon()
	}
	s.setTimer(min(next, s.renewAt), now)
}

// setTimer makes deadlineLoop call advance at the given instant. The ticker fires only if the timer
// is late. The caller holds c.mu.
func (s *Session) setTimer(at, now time.Duration) {
	s.timer.Reset(at - now)
	if at != s.wakeAt { // saves a system call
		s.wakeAt = at
		s.ticker.Postpone(at + suspendCheck(s.c.cfg.TTL))
	}
}

// keepAliveLoop sends the requested keep-alives, one at a time, until the session ends.
func (s *Session) keepAliveLoop() {
	c := s.c
	req := s.keepAliveRequest(func(err error) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		s.failure = err
		return true
	})
	req.left = s.timeToRenew
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.kick:
		}
		ka := s.keepAlive(req)
		c.mu.Lock()
		now := c.now()
		s.apply(ka, now)
		s.renewing = false
		s.advance(now)
		c.mu.Unlock()
	}
}

// timeToRenew returns the time until a lease or the session ends without a keep-alive. A session
// that has just lost all its leases is not worth another series of quick attempts.
func (s *Session) timeToRenew() time.Duration {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	now := s.c.now()
	next := s.expire(now)
	if next == s.validUntil && len(s.leases) > 0 && len(s.pending) == 0 {
		return max(next-now, 2*stopBudget(s.c.cfg.TTL))
	}
	return next - now
}

func (s *Session) keepAlive(req request) (ka keepAliveResult) {
	s.c.mu.Lock()
	known := s.listRevision
	s.grants, s.renewing = 0, true
	req.leasesRevision = strconv.FormatUint(known, 10)
	s.c.mu.Unlock()
	ka.sent, ka.err = s.sendKeepAlive(known, req, &ka.resp)
	if since := ka.resp.Since; ka.err == nil && (since != 0 && since != known || ka.resp.Unchanged && ka.resp.LeasesRevision != known) {
		ka.err = errors.New("the response to a keep-alive refers to another list of leases than the request")
	}
	return ka
}

// expire ends the leases, and the session, that were not renewed in time. It returns the next
// deadline. The caller holds c.mu.
func (s *Session) expire(now time.Duration) (next time.Duration) {
	if now >= s.validUntil {
		s.end(s.notRenewed())
	}
	next = s.validUntil
	if stopAt := s.renewedUntil - stopBudget(s.c.cfg.TTL); now < stopAt {
		next = min(next, stopAt)
	} else {
		for _, l := range s.leases {
			l.expire(now)
		}
	}
	for token := range s.unsettled {
		if l := s.leases[token]; l != nil {
			if l.expire(now); l.confirmed() && l.ended == nil {
				next = min(next, l.stopAt())
			}
		}
	}
	return next
}

// notRenewed returns the cause for a missed deadline. The caller holds c.mu.
func (s *Session) notRenewed() error {
	if s.failure != nil {
		return fmt.Errorf("%w: not renewed in time: %v", ErrLost, s.failure)
	}
	return fmt.Errorf("%w: not renewed in time", ErrLost)
}

// apply updates the session and its leases with the result of a keep-alive. The caller holds c.mu.
func (s *Session) apply(ka keepAliveResult, now time.Duration) {
	s.expire(now) // a late response revives nothing
	switch s.failure = ka.err; {
	case s.ctx.Err() != nil:
		return
	case errors.Is(ka.err, ErrLost):
		s.expired(ka.err)
		return
	case ka.err != nil:
		return // a later keep-alive may succeed in time
	}
	until := ka.sent + time.Duration(ka.resp.TrustedFor)
	s.validUntil = max(s.validUntil, until)
	s.revision = max(s.revision, ka.resp.Revision)
	s.updateList(ka.resp)
	s.renewedUntil = max(s.renewedUntil, until) // the leases that are still renewing have not changed
	for token := range s.unsettled {
		s.settle(token, ka.resp.Revision, until, now)
	}
	s.c.repeatAfter.Store(int64(min(time.Duration(ka.resp.RepeatAfter), apiclient.MaxPause)))
	s.c.avoidCrowding(ka.resp.Crowded, now)
	s.renewed.Send()
}
