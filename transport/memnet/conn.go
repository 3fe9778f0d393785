package memnet

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// endpoint is one side of a connection. Guarded by Net.mu.
type endpoint struct {
	n             *Net
	host          *Host
	peer          *endpoint
	local, remote *net.TCPAddr
	in            flow // toward this endpoint
	closed        bool // by Close or by a crash of its host
	writeClosed   bool // by CloseWrite
	err           error
	readDeadline  instant
	writeDeadline instant
	reader        waiter
	writer        waiter
}

var _ net.Conn = (*endpoint)(nil)

// connect creates the two endpoints of a connection. Called with n.mu held.
func (n *Net) connect(from, to *Host, local, remote *net.TCPAddr) (dialled, accepted *endpoint) {
	fwd, rev := n.link(from.machine, to.machine), n.link(to.machine, from.machine)
	a := &endpoint{n: n, host: from, local: local, remote: remote, readDeadline: never, writeDeadline: never}
	b := &endpoint{n: n, host: to, local: remote, remote: local, readDeadline: never, writeDeadline: never}
	a.peer, b.peer = b, a
	a.in = flow{n: n, to: a, fwd: rev, rev: fwd, resetDue: never}
	b.in = flow{n: n, to: b, fwd: fwd, rev: rev, resetDue: never}
	from.endpoints[a] = struct{}{}
	to.endpoints[b] = struct{}{}
	n.count(fwd, Stats{Conns: 1})
	return a, b
}

// timeoutAt returns when this endpoint times out for lack of progress.
func (e *endpoint) timeoutAt() instant {
	at := never
	out := &e.peer.in
	if out.stuckSince != 0 {
		at = out.stuckSince + instant(e.n.opts.UserTimeout)
	}
	for _, l := range [2]*link{out.fwd, out.rev} {
		if !l.open() {
			at = min(at, l.cutSince+instant(e.n.opts.KeepAlive))
		}
	}
	return at
}

// checkTimeout fails the endpoint if it has timed out.
func (e *endpoint) checkTimeout(now instant) {
	if e.err != nil || e.closed {
		return
	}
	if e.timeoutAt() <= now {
		e.err = os.NewSyscallError("read", syscall.ETIMEDOUT)
		e.peer.in.dropUnsent()
		e.peer.in.push(now, segReset, nil)
	}
}

func (e *endpoint) wakeReader(now, due instant) { e.reader.arm(e.n, now, due) }

func (e *endpoint) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: e.local, Addr: e.remote, Err: err}
}

// Read implements net.Conn.
func (e *endpoint) Read(p []byte) (int, error) {
	n := e.n
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		now := n.now()
		e.checkTimeout(now)
		switch {
		case e.closed:
			return 0, e.opError("read", e.closeError())
		case e.readDeadline <= now:
			return 0, e.opError("read", os.ErrDeadlineExceeded)
		case len(p) == 0:
			return 0, nil
		}
		wake := min(e.readDeadline, e.timeoutAt())
		if !e.host.machine.paused {
			full := e.in.size() >= n.opts.Window
			if k := e.in.take(now, p); k > 0 {
				if full {
					e.peer.writer.notify()
				}
				return k, nil
			}
			if due := e.in.headDue(); due <= now {
				if e.in.segs[e.in.first].kind == segEnd {
					return 0, io.EOF
				}
				e.err = os.NewSyscallError("read", syscall.ECONNRESET)
			} else {
				wake = min(wake, due)
			}
			if e.err != nil {
				return 0, e.opError("read", e.err)
			}
		}
		e.reader.wait(n, now, wake)
	}
}

// closeError distinguishes use after Close from use after a crash.
func (e *endpoint) closeError() error {
	if e.host.down {
		return errDown
	}
	return net.ErrClosed
}

// Write implements net.Conn.
func (e *endpoint) Write(p []byte) (int, error) {
	n := e.n
	n.mu.Lock()
	defer n.mu.Unlock()
	written := 0
	for {
		now := n.now()
		e.checkTimeout(now)
		switch {
		case e.closed:
			return written, e.opError("write", e.closeError())
		case e.writeDeadline <= now:
			return written, e.opError("write", os.ErrDeadlineExceeded)
		case e.writeClosed:
			return written, e.opError("write", syscall.EPIPE)
		case e.err == nil && e.in.resetDue <= now:
			e.err = os.NewSyscallError("write", syscall.ECONNRESET)
		}
		if e.err != nil {
			return written, e.opError("write", e.err)
		}
		if len(p) == 0 {
			return written, nil
		}
		out := &e.peer.in
		if e.peer.closed { // the peer responds with a reset, one round trip later
			if e.in.resetDue == never {
				e.in.push(now+n.latency(out.fwd), segReset, nil)
			}
			return written + len(p), nil
		}
		if space := n.opts.Window - out.size(); space > 0 {
			k := min(space, len(p), 64<<10)
			out.push(now, segData, p[:k])
			p, written = p[k:], written+k
			continue
		}
		e.writer.wait(n, now, min(e.writeDeadline, e.timeoutAt(), e.in.resetDue))
	}
}

// CloseWrite closes the sending direction. Reads continue to work.
func (e *endpoint) CloseWrite() error {
	e.n.mu.Lock()
	defer e.n.mu.Unlock()
	if e.closed {
		return e.opError("close", net.ErrClosed)
	}
	e.finish(e.n.now())
	return nil
}

// finish sends a FIN. Called with Net.mu held.
func (e *endpoint) finish(now instant) {
	if e.writeClosed {
		return
	}
	e.writeClosed = true
	if e.err == nil && !e.peer.closed {
		e.peer.in.push(now, segEnd, nil)
	}
	e.writer.notify()
}

// Close implements net.Conn. Data already written is still delivered. Unread data from the
// peer causes a reset.
func (e *endpoint) Close() error {
	e.n.mu.Lock()
	defer e.n.mu.Unlock()
	if e.closed {
		return e.opError("close", e.closeError())
	}
	now := e.n.now()
	e.checkTimeout(now)
	e.finish(now)
	unread := e.in.size() > 0
	e.shut()
	if unread && e.err == nil && !e.peer.closed {
		e.peer.in.push(now, segReset, nil)
	}
	return nil
}

// shut marks the endpoint closed and wakes its waiters. Called with Net.mu held.
func (e *endpoint) shut() {
	e.closed = true
	delete(e.host.endpoints, e)
	e.in.drop()
	e.reader.notify()
	e.writer.notify()
	if e.peer.closed {
		e.peer.in.drop()
	}
}

// crash resets the connection because its host crashed. Called with Net.mu held.
func (e *endpoint) crash(now instant) {
	if e.closed {
		return
	}
	e.shut()
	if !e.peer.closed {
		e.peer.in.dropUnsent()
		e.peer.in.push(now, segReset, nil)
	}
}

// LocalAddr implements net.Conn.
func (e *endpoint) LocalAddr() net.Addr { return e.local }

// RemoteAddr implements net.Conn.
func (e *endpoint) RemoteAddr() net.Addr { return e.remote }

// SetDeadline implements net.Conn.
func (e *endpoint) SetDeadline(t time.Time) error { return e.setDeadlines(t, true, true) }

// SetReadDeadline implements net.Conn.
func (e *endpoint) SetReadDeadline(t time.Time) error { return e.setDeadlines(t, true, false) }

// SetWriteDeadline implements net.Conn.
func (e *endpoint) SetWriteDeadline(t time.Time) error { return e.setDeadlines(t, false, true) }

func (e *endpoint) setDeadlines(t time.Time, read, write bool) error {
	e.n.mu.Lock()
	defer e.n.mu.Unlock()
	if e.closed {
		return e.opError("set", e.closeError())
	}
	at := e.n.instantOf(t)
	if read {
		e.readDeadline = at
		e.reader.notify()
	}
	if write {
		e.writeDeadline = at
		e.writer.notify()
	}
	return nil
}

// errDown is returned by operations on a crashed host.
var errDown = errors.New("host is down")
