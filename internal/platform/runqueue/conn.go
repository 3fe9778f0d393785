package runqueue

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Wrap returns a connection that is polled while the run queue is long. It returns c itself unless
// that is a TCP connection.
func Wrap(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	socket, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	polled := &polledConn{TCPConn: tcp, socket: socket, wake: make(chan struct{}, 1)}
	sockets.conns.Store(polled, nil)
	return polled
}

type polledConn struct {
	*net.TCPConn
	socket syscall.RawConn

	reading sync.Mutex // wake serves one reader
	waiting atomic.Bool
	wake    chan struct{} // capacity 1

	mu          sync.Mutex
	deadline    time.Time // the caller's read deadline
	interrupted bool      // the socket may have an expired one instead
}

func (c *polledConn) Read(b []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	for {
		c.waiting.Store(true)
		for len(b) > 0 && c.mustWait() {
			<-c.wake
		}
		c.waiting.Store(false)
		if n, err := c.TCPConn.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) || !c.resume() {
			return n, err
		}
	}
}

// mustWait reports whether polling is active and a read would block.
func (c *polledConn) mustWait() (empty bool) {
	if !Long() || c.socket.Control(func(fd uintptr) { empty = !readable(fd) }) != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return empty && (c.deadline.IsZero() || time.Now().Before(c.deadline))
}

// interrupt moves a reader that is already waiting from the runtime's poller to ours.
func (c *polledConn) interrupt() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.interrupted = true
	_ = c.TCPConn.SetReadDeadline(time.Unix(1, 0)) // fails only if Read does
}

// resume undoes interrupt, and reports whether that had been called.
func (c *polledConn) resume() (was bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	was, c.interrupted = c.interrupted, false
	_ = c.TCPConn.SetReadDeadline(c.deadline)
	return was
}

func (c *polledConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	return c.TCPConn.SetReadDeadline(t)
}

func (c *polledConn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	return c.TCPConn.SetDeadline(t)
}

func (c *polledConn) Close() error {
	sockets.conns.Delete(c)
	defer syncutil.Notify(c.wake)
	return c.TCPConn.Close()
}
