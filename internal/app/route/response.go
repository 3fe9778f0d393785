package route

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file passes the owner's response through this replica's middleware, as the handler wrote it.

const (
	// streamDelay is how long a response of unknown length may take before it counts as a stream.
	// Others are not flushed, because a flush changes what middleware and the server do.
	streamDelay = 10 * time.Millisecond
	// serverBuffer is the size up to which http.Server adds a Content-Length.
	serverBuffer = 2048
)

func (x *exchange) copyInformational(status int, header http.Header) {
	h := x.w.Header()
	saved := maps.Clone(h)
	delete(header, replyHeader)
	maps.Copy(h, header)
	x.w.WriteHeader(status)
	clear(h)
	maps.Copy(h, saved)
}

func (x *exchange) copyResponse(resp *http.Response) {
	h, announced := x.w.Header(), slices.Sorted(maps.Keys(resp.Trailer))
	body := &aheadReader{src: resp.Body}
	if x.rpc != nil {
		x.w = x.rpc
	}
	switch {
	case x.rpc != nil && x.rpc.kind == streamingMethod && resp.ContentLength < 0: // its first message must not wait
	case isEventStream(x.req.Method, resp.Header):
		// http.Server.Shutdown would wait for it forever. Its client reconnects to another replica.
		defer context.AfterFunc(x.r.stopped, func() { x.cancel(errStopped) })()
	case resp.ContentLength < 0 && resp.StatusCode < http.StatusBadRequest:
		body.fill(streamDelay)
	default:
		body.fill(aheadTime)
	}
	mergeHeader(h, x.req.Method, resp, len(body.buf) > 0)
	if len(announced) > 0 {
		h.Set("Trailer", strings.Join(announced, ", "))
	}
	x.w.WriteHeader(resp.StatusCode)

	flush := (body.err != io.EOF || len(resp.Trailer) > 0) && canFlush(x.w)
	if !x.write(body.buf, flush) {
		return
	}
	body.discard()
	err := body.err
	if err == nil {
		buf := newBuffer(copyBytes)[:copyBytes]
		for n := 0; err == nil; {
			if n, err = body.Read(buf); n > 0 && !x.write(buf[:n], flush) {
				return // HTTP/2 may still be sending buf
			}
		}
		recycle(buf)
	}
	mayEndAnywhere := x.rpc == nil && context.Cause(x.ctx) == errStopped // it is an event stream
	if err != io.EOF && !mayEndAnywhere {
		x.abort()
		return
	}
	for name, values := range resp.Trailer {
		if !slices.Contains(announced, name) {
			name = http.TrailerPrefix + name
		}
		h[name] = values
	}
}

// write aborts the response if it fails.
func (x *exchange) write(p []byte, flush bool) (ok bool) {
	if x.limitWrite(); len(p) > 0 {
		if _, err := x.w.Write(p); err != nil {
			x.abort()
			return false
		}
	}
	if flush {
		_ = http.NewResponseController(x.w).Flush() // a failure ends the request's context
	}
	if x.writeTimeout > 0 {
		x.deadlines.setWrite(time.Time{}) // HTTP/2 enforces it between writes too
	}
	return true
}

// abort ends a response that is incomplete.
func (x *exchange) abort() {
	if x.rpc != nil {
		if x.rpc.cut(errBrokenOff); x.rpc.finish() {
			return
		}
	}
	x.writeTimeout = 0 // the deadline must stay in the past
	if x.req.Context().Err() == context.Canceled && x.deadlines.setWrite(time.Unix(1, 0)) {
		return // the client has left, which is no reason for a middleware to log a panic
	}
	abort(x.w, x.req)
}

// mergeHeader adds the header of resp to h, which has the fields of this replica's middleware. Those of
// the owner's middleware replace them. hasBody reports whether the first write will have any bytes.
func mergeHeader(h http.Header, method string, resp *http.Response, hasBody bool) {
	from, words := resp.Header, strings.Fields(resp.Header.Get(replyHeader))
	if len(words) == 0 && resp.ContentLength <= serverBuffer {
		words = []string{"Content-Length"} // a middleware may compress the body and leave the field
	}
	for _, name := range []string{"Content-Type", "Date"} {
		if from[name] == nil && (hasBody || name == "Date") {
			from[name] = nil // the handler has kept the server from adding it
		}
	}
	for _, word := range words {
		switch delete(h, word); {
		case word == replyClose:
			h.Set("Connection", "close")
		case word == "Content-Type" && hasBody && from[word] != nil, word == "Content-Length" && method != http.MethodHead:
			delete(from, word) // this replica's server adds it
		}
	}
	for name, values := range from {
		switch name {
		case replyHeader:
		case "Vary": // the owner's middleware has not seen Accept-Encoding
			if slices.Contains(h[name], "Accept-Encoding") && !slices.Contains(values, "Accept-Encoding") {
				values = append(values, "Accept-Encoding")
			}
			h[name] = values
		case "Connection":
			if h.Get(name) != "close" {
				h[name] = values
			}
		default:
			h[name] = values
		}
	}
}

// tunnel connects the client to the owner after a response with status 101.
func (x *exchange) tunnel(resp *http.Response) {
	owner, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || x.req.ProtoMajor != 1 {
		x.fail(errors.New("the response has status 101, but is not an upgrade"))
		return
	}
	client, rw, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		x.fail(fmt.Errorf("hijack the client's connection: %w", err))
		return
	}
	context.AfterFunc(x.ctx, func() { _, _ = owner.Close(), client.Close() })
	delete(resp.Header, replyHeader)
	_, _ = rw.WriteString("HTTP/1.1 " + resp.Status + "\r\n") // Flush reports the errors
	_ = resp.Header.Write(rw)
	if _, _ = rw.WriteString("\r\n"); rw.Flush() != nil {
		return
	}
	pipe := func(dst io.Writer, src io.Reader) {
		if _, err := io.Copy(dst, src); err != nil || closeWrite(dst) != nil {
			x.cancel(nil)
		}
	}
	var up sync.WaitGroup
	up.Go(func() { pipe(owner, io.MultiReader(io.LimitReader(rw, int64(rw.Reader.Buffered())), client)) })
	pipe(client, owner)
	up.Wait()
}

func closeWrite(conn io.Writer) error {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}
