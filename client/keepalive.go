package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"time"
)

// renewEvery returns the interval between keep-alives.
func renewEvery(ttl time.Duration) time.Duration { return min(2*time.Second, ttl/5) }

// stopBudget returns how long before the end of its validity a lease's context is cancelled.
func stopBudget(ttl time.Duration) time.Duration { return min(time.Second, ttl/8) }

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
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// deadlineLoop enforces the session's deadlines and requests its keep-alives until it ends. It
// never waits for the network.
func (s *Session) deadlineLoop() {
	c := s.c
	ticks, stopTicks := c.ticks(stopBudget(c.cfg.TTL) / 2) // Go's timers are late after a suspend
	defer stopTicks()
	defer s.timer.Stop()
	for {
		select {
		case <-s.ctx.Done():
			if cause := context.Cause(s.ctx); errors.Is(cause, ErrLost) {
				c.cfg.Logger.Warn("session lost", "error", cause)
				go s.closeLost()
			}
			return
		case <-ticks:
		case <-s.timer.C:
		}
		c.mu.Lock()
		s.advance(c.now())
		c.mu.Unlock()
	}
}

// advance does what is due at now, and sets the timer for what is next. The caller holds c.mu.
func (s *Session) advance(now time.Duration) {
	next := s.expire(now)
	if now >= s.renewAt {
		s.renewAt = now + s.interval
		s.renewSoon()
	}
	s.timer.Reset(min(next, s.renewAt) - now)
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
		s.renewAt = max(s.renewAt, ka.sent+s.interval)
		s.advance(now)
		c.mu.Unlock()
	}
}

func (s *Session) keepAlive(req request) (ka keepAliveResult) {
	s.c.mu.Lock()
	known := s.settled
	req.leasesRevision = strconv.FormatUint(known, 10)
	s.c.mu.Unlock()
	ka.sent, ka.err = s.sendKeepAlive(known, req, &ka.resp)
	return ka
}

// expire ends the leases, and the session, that were not renewed in time. It returns the next
// deadline. The caller holds c.mu.
func (s *Session) expire(now time.Duration) (next time.Duration) {
	if now >= s.validUntil {
		s.end(s.notRenewed())
	}
	next = s.validUntil
	if stopAt := s.renewedUntil - stopBudget(s.c.cfg.TTL); s.settled != 0 && now < stopAt {
		return min(next, stopAt)
	}
	for _, l := range s.leases {
		if l.expire(now); l.confirmed() && l.ended == nil {
			next = min(next, l.stopAt())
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
	// A node that is behind the previous one may list grants that are known to have ended.
	fresh := ka.resp.Revision >= s.revision
	s.revision = max(s.revision, ka.resp.Revision)
	if ka.resp.Unchanged {
		// Leases that were added or have ended since the request are detached, and gain nothing.
		if now < until-stopBudget(s.c.cfg.TTL) {
			s.renewedUntil = max(s.renewedUntil, until)
		}
	} else {
		s.applyList(ka.resp, fresh, until, now)
	}
	s.renewed.Send()
}

// applyList applies a keep-alive that lists the leases. The caller holds c.mu.
func (s *Session) applyList(resp keepAliveResponse, fresh bool, until, now time.Duration) {
	for _, l := range s.leases {
		l.detach()
	}
	listed := make(map[uint64]bool, len(resp.Leases))
	for _, kept := range resp.Leases {
		listed[kept.Token] = true
		if l := s.leases[kept.Token]; l != nil {
			l.update(kept.State, until, now)
		} else if fresh {
			s.discover(kept, until, now)
		}
	}
	for token, l := range s.leases {
		if !listed[token] && resp.Revision >= l.revision { // an older response may predate the grant
			l.end(ErrRevoked)
			delete(s.leases, token)
		}
	}
	s.renewedUntil = until
	renewing := 0
	for token, l := range s.leases {
		if l.renewing = listed[token] && l.ended == nil && l.until == until; l.renewing {
			renewing++
		}
	}
	// Any other lease needs the next list: to be confirmed, released again or forgotten.
	if s.settled = 0; renewing == len(s.leases) && renewing == len(listed) {
		s.settled = resp.LeasesRevision
	}
}

// discover handles a grant that the session did not know. The caller holds c.mu.
func (s *Session) discover(kept keptLease, until, now time.Duration) {
	switch {
	case kept.Workload != "" && s.granted != nil && kept.State == "held":
		l := s.track(kept.Key, kept.Token, s.revision)
		l.update(kept.State, until, now)
		s.granted(l, kept.Workload)
	case s.lookups[kept.Token] != nil:
	case s.acquiring(kept.Key):
		s.lookups[kept.Token] = time.AfterFunc(lookupDelay, func() { s.releaseUnlessPending(kept.Key, kept.Token) })
	default:
		s.track(kept.Key, kept.Token, s.revision).abandon()
	}
}

// lookupDelay is how long the response to an acquire may arrive after a keep-alive that lists
// its grant. Keep-alives of a busy session often overtake responses.
const lookupDelay = 100 * time.Millisecond

// acquiring reports whether an acquire of key has no response yet. The caller holds c.mu.
func (s *Session) acquiring(key string) bool {
	for _, p := range s.pending {
		if p.key == key {
			return true
		}
	}
	return false
}

// releaseUnlessPending releases a grant, so that no acquire waits behind one that nobody uses.
// If the grant belongs to an acquire in progress, it makes that ask again instead, because the
// response may never arrive. Keep-alives do not name the holder, so it is looked up.
func (s *Session) releaseUnlessPending(key string, token uint64) {
	s.c.mu.Lock()
	delete(s.lookups, token)
	s.c.mu.Unlock()
	var resp leasesResponse
	req := request{method: "GET", path: "/v1/leases", query: url.Values{"key": {key}}, retry: func(error) bool { return false }}
	if _, err := s.c.do(s.ctx, req, &resp); err != nil || len(resp.Leases) == 0 || resp.Leases[0].Token != token {
		return // if the grant remains, the next keep-alive lists it again
	}
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	if p, pending := s.pending[resp.Leases[0].Holder.Who]; pending {
		select {
		case p.overdue <- struct{}{}:
		default:
		}
	} else if s.leases[token] == nil {
		s.track(key, token, s.revision).abandon()
	}
}
