package api

import (
	"container/list"
	"net/http"
	"time"
)

// reservationTime is how long a connection stays reserved after a keep-alive. The client
// libraries send one at least every 2 s.
const reservationTime = 5 * time.Second

// reserveNew reports whether there is room for a session that is about to be opened. If so, it takes
// that room, so that concurrent openings cannot count on it too. l may be nil.
func (l *connLimiter) reserveNew(r *http.Request, session string) bool {
	return l == nil || l.with(r, func(c *trackedConn) bool {
		if l.trim(); c.list == &l.reserved {
			return true // the session shares the connection
		}
		if l.claimed() >= max(1, l.capacity()) {
			return false
		}
		l.assign(c, &l.reserved, session)
		return true
	})
}

// reserve keeps the request's connection open for the next keep-alive of a session, if there is room.
// It reports whether the listener is crowded, given the sessions of the whole cluster.
func (l *connLimiter) reserve(r *http.Request, session string, sessions int) (crowded bool) {
	return l.with(r, func(c *trackedConn) bool {
		if l.sessions[session] != c {
			l.forget(session)
		}
		if l.trim(); c.list != &l.reserved && l.reserved.Len() >= max(1, l.capacity()) {
			l.displace(session)
			return true
		}
		if c.list == &l.reserved && c.session != session {
			c.sharedAt = time.Now()
		}
		l.assign(c, &l.reserved, session)
		share := sessions * 2 / 5 // a little more than that of one node in three
		return l.reserved.Len() > min(max(share, l.limit/2), l.limit*3/4)
	})
}

// unreserve ends the reservation of a session that has ended, unless another session may need the
// same connection. l may be nil.
func (l *connLimiter) unreserve(session string) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.sessions[session]; c != nil && time.Since(c.sharedAt) > reservationTime {
		l.release(c)
	}
}

// isReserved reports whether the request's connection is reserved. l may be nil.
func (l *connLimiter) isReserved(r *http.Request) bool {
	return l != nil && l.with(r, func(c *trackedConn) bool { return c.list == &l.reserved })
}

// The caller of the methods below holds l.mu.

// claimed returns how many connections the sessions need.
func (l *connLimiter) claimed() int { return l.reserved.Len() + l.displaced.Len() }

// assign makes c the entry of session in the list reserved or displaced.
func (l *connLimiter) assign(c *trackedConn, to *list.List, session string) {
	l.move(c, to)
	c.session, l.sessions[session] = session, c
}

// displace counts session as one without a connection, until its next keep-alive or for reservationTime.
func (l *connLimiter) displace(session string) {
	l.forget(session)
	l.assign(new(trackedConn), &l.displaced, session)
}

// forget removes the entry of session, if it has one.
func (l *connLimiter) forget(session string) {
	if c := l.sessions[session]; c != nil {
		l.release(c)
	}
}

// expire removes the entries that are older than reservationTime.
func (l *connLimiter) expire(entries *list.List) {
	for entries.Len() > 0 && time.Since(oldest(entries).since) > reservationTime {
		l.release(oldest(entries))
	}
}
