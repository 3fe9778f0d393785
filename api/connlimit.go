package api

import (
	"container/list"
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// evictionGrace is the time a connection has to send a request before a new
	// connection may replace it.
	evictionGrace = 50 * time.Millisecond
	// admitRetry is how often a new connection checks for room.
	admitRetry = 5 * time.Millisecond
)

// connLimiter bounds the connections of one listener.
//
// At the limit, a new connection replaces one that has not been used for reservationTime, else
// a watch, else the one that has been idle longest. A connection counts as idle unless it carries
// an authorized request or is reserved for a session, so a client without the token cannot keep
// others out by sending or reading slowly.
//
// Reservations and watches yield to the other long requests, so that an eighth of the connections
// always remains for short ones. A session that is left without a connection is displaced. It needs one
// for its next keep-alive, so it still counts against new sessions and watches.
type connLimiter struct {
	limit int
	log   *slog.Logger
	long  []*requestLimit // the other long requests

	mu       sync.Mutex
	open     map[net.Conn]*trackedConn
	sessions map[string]*trackedConn // the entries of reserved and displaced
	// A connection is in at most one of these lists, oldest first.
	idle, reserved, watches list.List
	displaced               list.List // entries without a conn, oldest first
	warned                  time.Time // used by the accept loop only
}

// trackedConn is an open connection.
type trackedConn struct {
	conn  net.Conn
	busy  bool // it carries an authorized request
	list  *list.List
	entry *list.Element
	since time.Time // when it entered the list

	session  string    // while it is reserved
	sharedAt time.Time // when its reservation last passed from one session to another
	endWatch func()    // while it carries a watch
}

func newConnLimiter(limit int, log *slog.Logger, long ...*requestLimit) *connLimiter {
	return &connLimiter{limit: limit, log: log, long: long, open: map[net.Conn]*trackedConn{}, sessions: map[string]*trackedConn{}}
}

// track is the server's ConnState hook. net/http reports StateNew from its accept
// loop, so while admit waits, further clients stay in the kernel's backlog.
func (l *connLimiter) track(ctx context.Context, conn net.Conn, state http.ConnState) {
	if state == http.StateNew {
		l.admit(ctx, conn)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch c := l.open[conn]; {
	case c == nil:
	case state == http.StateIdle:
		if c.busy = false; c.list == nil || c.list == &l.watches {
			l.move(c, &l.idle)
		}
	case state == http.StateClosed, state == http.StateHijacked:
		l.remove(c)
	}
}

// admit waits until there is room for conn, or closes it when ctx ends.
func (l *connLimiter) admit(ctx context.Context, conn net.Conn) {
	for {
		evicted, ok, full := l.tryAdmit(conn)
		if evicted != nil {
			closeSocket(evicted)
		}
		if full && time.Since(l.warned) > time.Minute {
			l.warned = time.Now()
			l.log.Warn("API connection limit reached: closing idle connections to make room", "network", conn.LocalAddr().Network(), "limit", l.limit)
		}
		if ok {
			return
		}
		if syncutil.Sleep(ctx, admitRetry) != nil {
			closeSocket(conn)
			return
		}
	}
}

// tryAdmit adds conn if there is room for it. full reports that neither a watch nor an unused
// connection could make room.
func (l *connLimiter) tryAdmit(conn net.Conn) (evicted net.Conn, ok, full bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.open) >= l.limit {
		l.trim()
		var idleFor time.Duration
		if l.idle.Len() > 0 {
			idleFor = time.Since(oldest(&l.idle).since)
		}
		if full = idleFor < reservationTime; full && l.watches.Len() > 0 {
			l.endWatches(1 + l.limit/128) // their connections close after the response
			return nil, false, false
		}
		if idleFor < evictionGrace {
			return nil, false, true
		}
		evicted = oldest(&l.idle).conn
		l.remove(oldest(&l.idle))
	}
	l.open[conn] = &trackedConn{conn: conn}
	l.move(l.open[conn], &l.idle)
	return evicted, true, full
}

// markBusy protects a request's connection until the response has been sent. It
// returns false if the connection has been evicted already. Only admin is protected on
// the last sixteenth of the connections, so other roles cannot keep new clients out.
func (l *connLimiter) markBusy(r *http.Request, role role) bool {
	return l.with(r, func(c *trackedConn) bool {
		c.busy = role == roleAdmin || c.list != &l.idle || len(l.open)-l.idle.Len()-l.watches.Len() < l.limit-l.limit/16
		if c.list == &l.idle {
			l.release(c)
		}
		return true
	})
}

// markWatch reports whether there is room for a watch on the request's connection. If so, end is
// called when the room is needed. l may be nil.
func (l *connLimiter) markWatch(r *http.Request, end func()) bool {
	return l == nil || l.with(r, func(c *trackedConn) bool {
		if l.trim(); l.claimed()+l.watches.Len() >= l.capacity() {
			return false
		}
		if c.list == &l.reserved { // a client may send its watch on any idle connection
			l.displace(c.session)
		}
		l.move(c, &l.watches)
		c.endWatch = end
		return true
	})
}

// with returns the result of f for the request's connection, or false if that has been evicted.
func (l *connLimiter) with(r *http.Request, f func(*trackedConn) bool) bool {
	conn, _ := r.Context().Value(connKey{}).(net.Conn)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.open[conn] != nil && f(l.open[conn])
}

// The caller of the methods below holds l.mu.

// capacity returns how many connections may be reserved or carry a watch.
func (l *connLimiter) capacity() int {
	n := l.limit - max(1, l.limit/8)
	for _, kind := range l.long {
		n -= int(kind.inUse.Load())
	}
	return max(0, n)
}

// trim ends the reservations that have expired, and whatever exceeds the capacity.
func (l *connLimiter) trim() {
	l.expire(&l.reserved)
	l.expire(&l.displaced)
	capacity := l.capacity()
	for l.reserved.Len() > capacity {
		l.displace(oldest(&l.reserved).session)
	}
	l.endWatches(l.claimed() + l.watches.Len() - capacity)
}

// endWatches ends up to n watches.
func (l *connLimiter) endWatches(n int) {
	for range min(n, l.watches.Len()) {
		c := oldest(&l.watches)
		c.endWatch()
		l.move(c, &l.idle) // in case its client does not read the response
	}
}

// release leaves c protected only by the request that it carries.
func (l *connLimiter) release(c *trackedConn) {
	if c.busy || c.list == &l.displaced {
		l.move(c, nil)
	} else {
		l.move(c, &l.idle)
	}
}

// move puts c at the end of a list, or into none.
func (l *connLimiter) move(c *trackedConn, to *list.List) {
	if c.list != nil {
		c.list.Remove(c.entry)
	}
	delete(l.sessions, c.session)
	if c.list, c.session, c.endWatch = to, "", nil; to != nil {
		c.entry, c.since = to.PushBack(c), time.Now()
	}
}

func (l *connLimiter) remove(c *trackedConn) {
	l.move(c, nil)
	delete(l.open, c.conn)
}

func oldest(conns *list.List) *trackedConn { return conns.Front().Value.(*trackedConn) }

// closeSocket closes conn without the TLS alert, whose write may block.
func closeSocket(conn net.Conn) { _ = socketOf(conn).Close() }

// socketOf returns the connection below TLS and other wrappers.
func socketOf(conn net.Conn) net.Conn {
	if wrapper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return socketOf(wrapper.NetConn())
	}
	return conn
}
