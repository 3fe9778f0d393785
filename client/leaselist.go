package client

import (
	"net/url"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
)

// updateList applies a keep-alive to s.listed, and detaches the leases that may have changed. The
// caller holds c.mu.
func (s *Session) updateList(resp keepAliveResponse) {
	if !resp.Unchanged && resp.Since == 0 { // a complete list
		for token := range s.listed {
			s.unsettle(token)
		}
		clear(s.listed)
	}
	for _, token := range resp.Ended {
		delete(s.listed, token)
		s.unsettle(token)
	}
	for _, kept := range resp.Leases {
		s.listed[kept.Token] = kept
		s.unsettle(kept.Token)
	}
	s.listRevision = resp.LeasesRevision
}

func (s *Session) unsettle(token uint64) {
	s.unsettled[token] = struct{}{}
	if l := s.leases[token]; l != nil {
		l.detach()
	}
}

// settle compares a lease with s.listed, which a keep-alive at the given revision has confirmed.
// The caller holds c.mu.
func (s *Session) settle(token, revision uint64, until, now time.Duration) {
	kept, listed := s.listed[token]
	switch l := s.leases[token]; {
	case listed && l != nil:
		l.update(kept.State, until, now)
		if l.renewing = l.ended == nil && l.until == s.renewedUntil; l.renewing {
			delete(s.unsettled, token)
		}
	case listed:
		// A node that is behind the previous one may list grants that are known to have ended.
		if revision >= s.revision {
			s.discover(kept, until, now)
		}
	case l == nil:
		delete(s.unsettled, token)
	case revision >= l.revision:
		l.end(ErrRevoked)
		delete(s.leases, token)
		delete(s.unsettled, token)
	default: // the response may predate the grant
		s.renewIfBehind(l)
	}
}

// renewIfBehind requests a keep-alive if a new lease has much less validity than its session, or
// none. It would otherwise not survive the same outages. The caller holds c.mu.
func (s *Session) renewIfBehind(l *Lease) {
	if l.ended == nil && (!l.confirmed() || s.validUntil-l.until > s.interval/2) {
		s.renewSoon()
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

// acquiring reports whether an acquire that may be granted the lease on key has no response yet. The
// caller holds c.mu.
func (s *Session) acquiring(key string) bool {
	slotOf, _, _ := slotkey.Split(key)
	for _, p := range s.pending {
		if p.key == key || p.slot && p.key == slotOf {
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
		syncutil.Notify(p.overdue)
	} else if s.leases[token] == nil {
		s.track(key, token, s.revision).abandon()
	}
}
