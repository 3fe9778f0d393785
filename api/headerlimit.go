package api

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// net/http limits the bytes of each header, but a header of short lines takes twenty times its size
// in memory, on every connection and before any handler runs. This file counts headers as they
// are read.

const (
	// headerBudget bounds the memory of the headers above smallHeader on one listener.
	headerBudget = 16 << 20
	smallHeader  = 16 << 10
	// The memory of each byte and line of a header.
	headerByteCost, headerLineCost = 2, 128
	// One read returns at most this much. That bounds the part of the next header which net/http
	// reads together with a request, and which is not counted.
	maxReadLines, maxReadBytes = 32, 8 << 10
)

// meteredListener counts the headers of its connections against one budget.
type meteredListener struct {
	net.Listener
	headers *budget
	node    Node
}

func (l *meteredListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &meteredConn{Conn: conn, listener: l}, nil
}

// meteredConn is a connection of a meteredListener. It must see plain text, so it wraps TLS.
type meteredConn struct {
	net.Conn
	listener *meteredListener
	unread   []byte // read from Conn, but beyond maxReadLines
	refused  bool

	checkUser sync.Once
	userErr   error // see checkLocalUser

	mu       sync.Mutex
	complete bool // the header of the current request has been read
	cost     int
	memory   reservation
}

func (c *meteredConn) Read(p []byte) (n int, err error) {
	if c.refused {
		return 0, &net.OpError{Op: "read", Err: net.ErrClosed} // net/http does not respond to this error
	}
	n, lines, err := c.readLines(p[:min(len(p), maxReadBytes)])
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		// This is the response of net/http, which cannot see the handshake.
		c.refuse(plain.Conn, "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n")
		return c.Read(p)
	}
	// net/http reads one byte to detect a disconnect, and begins that before it calls the handler.
	if len(p) > 1 && !c.count(n*headerByteCost+lines*headerLineCost) {
		c.refuse(c.Conn, fmt.Sprintf("HTTP/1.1 429 Too Many Requests\r\nContent-Type: application/json\r\nMiw-Revision: %[1]d\r\nConnection: close\r\n\r\n"+
			`{"error":{"code":"overloaded","message":"too many requests with large headers at once: retry later, or send fewer headers"},"revision":%[1]d}`+"\n",
			c.listener.node.View().Revision()))
		return c.Read(p)
	}
	return n, err
}

// readLines reads at most maxReadLines lines.
func (c *meteredConn) readLines(p []byte) (n, lines int, err error) {
	if len(c.unread) > 0 {
		n, lines = firstLines(c.unread[:min(len(p), len(c.unread))])
		copy(p, c.unread[:n])
		if c.unread = c.unread[n:]; len(c.unread) == 0 {
			c.unread = nil
		}
		return n, lines, nil
	}
	read, err := c.Conn.Read(p)
	if n, lines = firstLines(p[:read]); n < read {
		c.unread, err = bytes.Clone(p[n:read]), nil // the next read of Conn repeats an error
	}
	return n, lines, err
}

// firstLines returns the length of b up to the end of line maxReadLines, and the lines in that part.
func firstLines(b []byte) (n, lines int) {
	for ; lines < maxReadLines; lines++ {
		i := bytes.IndexByte(b[n:], '\n')
		if i < 0 {
			return len(b), lines
		}
		n += i + 1
	}
	return n, lines
}

// count adds cost to a header that is being read, and reports whether there is room for it.
func (c *meteredConn) count(cost int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.complete {
		return true
	}
	c.cost += cost
	return c.cost <= smallHeader || c.memory.try(c.listener.headers, c.cost)
}

// refuse responds and closes the connection. It hardly waits for the client, because the header is
// still in memory.
func (c *meteredConn) refuse(conn net.Conn, response string) {
	c.refused = true
	_ = conn.SetWriteDeadline(time.Now().Add(evictionGrace))
	_, _ = io.WriteString(conn, response)
	closeSocket(conn)
}

// endRequest releases the header of the last request.
func (c *meteredConn) endRequest() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.complete, c.cost = false, 0
	c.memory.release()
}

// NetConn returns the connection that c wraps.
func (c *meteredConn) NetConn() net.Conn { return c.Conn }

// CloseWrite lets net/http end a response before it closes a connection with unread data.
func (c *meteredConn) CloseWrite() error {
	if conn, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return errors.ErrUnsupported
}

// trackHeaders is a part of the server's ConnState hook.
func trackHeaders(conn net.Conn, state http.ConnState) {
	if c, ok := conn.(*meteredConn); ok && (state == http.StateIdle || state == http.StateClosed) {
		c.endRequest()
	}
}

// afterHeader ends the counting of a request's header, and calls next. It drops trailers, which no
// route reads and which take as much memory as a header.
func afterHeader(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*meteredConn); ok {
			c.mu.Lock()
			c.complete = true
			c.mu.Unlock()
		}
		if r.ContentLength < 0 {
			r.Trailer = nil
			chunked := *r
			chunked.Body = trailerlessBody{r.Body, r}
			r = &chunked
		}
		next.ServeHTTP(w, r)
	})
}

// trailerlessBody drops the trailer that net/http stores in a request at the end of its body.
type trailerlessBody struct {
	io.ReadCloser
	request *http.Request
}

func (b trailerlessBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.request.Trailer = nil
	return n, err
}
