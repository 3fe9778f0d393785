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

// connLimiter bounds the connections of one listener. At the limit, a new
// connection replaces the one that has been idle longest. A connection counts as
// idle unless it carries an authorized request, so a client without the token
// cannot keep others out by sending or reading slowly.
type connLimiter struct {
	limit int
	log   *slog.Logger

	mu     sync.Mutex
	open   map[net.Conn]*list.Element // nil while busy
	idle   list.List                  // of idleConn, oldest first
	warned time.Time                  // used by the accept loop only
}

type idleConn struct {
	conn  net.Conn
	since time.Time
}

func newConnLimiter(limit int, log *slog.Logger) *connLimiter {
	return &connLimiter{limit: limit, log: log, open: map[net.Conn]*list.Element{}}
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
	switch state {
	case http.StateIdle:
		if e, open := l.open[conn]; open && e == nil {
			l.addIdle(conn)
		}
	case http.StateClosed, http.StateHijacked:
		l.remove(conn)
	}
}

// admit waits until there is room for conn, or closes it when ctx ends.
func (l *connLimiter) admit(ctx context.Context, conn net.Conn) {
	for {
		evicted, ok := l.tryAdmit(conn)
		if evicted != nil {
			closeSocket(evicted)
		}
		if (evicted != nil || !ok) && time.Since(l.warned) > time.Minute {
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

func (l *connLimiter) tryAdmit(conn net.Conn) (evicted net.Conn, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.open) >= l.limit {
		if l.idle.Len() == 0 {
			return nil, false
		}
		oldest := l.idle.Front().Value.(idleConn)
		if time.Since(oldest.since) < evictionGrace {
			return nil, false
		}
		evicted = oldest.conn
		l.remove(evicted)
	}
	l.addIdle(conn)
	return evicted, true
}

// markBusy protects a request's connection until the response has been sent. It
// returns false if the connection has been evicted already. Only admin is protected on
// the last sixteenth of the connections, so other roles cannot keep new clients out.
func (l *connLimiter) markBusy(r *http.Request, role role) bool {
	conn, _ := r.Context().Value(connKey{}).(net.Conn)
	l.mu.Lock()
	defer l.mu.Unlock()
	e, open := l.open[conn]
	if e == nil {
		return open
	}
	protect := role == roleAdmin || len(l.open)-l.idle.Len() < l.limit-l.limit/16
	l.idle.Remove(e)
	if l.open[conn] = nil; !protect {
		l.addIdle(conn)
	}
	return open
}

func (l *connLimiter) addIdle(conn net.Conn) {
	l.open[conn] = l.idle.PushBack(idleConn{conn, time.Now()})
}

func (l *connLimiter) remove(conn net.Conn) {
	if e := l.open[conn]; e != nil {
		l.idle.Remove(e)
	}
	delete(l.open, conn)
}

// closeSocket closes conn without the TLS alert, whose write may block.
func closeSocket(conn net.Conn) { _ = socketOf(conn).Close() }

// socketOf returns the connection below TLS and other wrappers.
func socketOf(conn net.Conn) net.Conn {
	if wrapper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return socketOf(wrapper.NetConn())
	}
	return conn
}
