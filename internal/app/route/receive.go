package route

import (
	"bufio"
	"bytes"
	"errors"
	"hash/crc32"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// This file handles requests from other replicas.

// replyHeader marks the response to a request with an envelope, and is part of the protocol between
// releases. It lists words from below, and the names of the fields that the handler has deleted or
// left to the server.
const replyHeader = "Miw-Route-Response"

const (
	replyOK          = "ok"
	replyClose       = "close"       // the handler wants the client's connection closed
	replyMisdirected = "misdirected" // the envelope is not for this replica, or has expired
)

var errBodyChanged = errors.New("a middleware has changed the body on both replicas: move it into the handler of Serve")

type routeFunc func(from hop, w http.ResponseWriter, req *http.Request)

// receiver returns a handler that calls next with each request as the first replica had it.
func (r *Router) receiver(timeout time.Duration, next routeFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		header := req.Header
		req, from := takeHop(req, timeout)
		if !from.unverified || header[envelopeHeader] == nil {
			next(from, w, req)
		} else if e := r.envelopeOf(header); e != nil {
			r.receive(e, from, w, req, next)
		} else { // the sender reports this, if it is a replica
			w.Header().Set(replyHeader, replyMisdirected)
			unavailable(w, req)
		}
	})
}

func (r *Router) receive(e *envelope, from hop, w http.ResponseWriter, req *http.Request, next routeFunc) {
	r.reached.Store(true)
	w.Header().Set(replyHeader, replyOK) // for the response of a middleware after a panic
	reply := &replyWriter{ResponseWriter: w, preset: slices.Collect(maps.Keys(w.Header()))}
	defer removeFormFiles(req, req.MultipartForm)
	var err error
	if bytes.Equal(e.Digest, digestOf(req)) {
		err = e.restore(req)
	} else { // the envelope may have been copied from another request
		r.logRarely(slog.LevelWarn, "the method or URL of a request has changed between replicas, so its handler sees the sender in place of the client", "path", req.URL.Path)
		e.Unverified = true
		for _, encoding := range e.header["Content-Encoding"] {
			req.Header.Add("Content-Encoding", encoding)
		}
	}
	switch info := e.Body; {
	case err != nil:
	case info == nil:
		req.Body = http.NoBody
	case info.Form:
		if parseForm(req); formChecksum(req) != info.Checksum {
			err = errBodyChanged
		}
	default:
		body := &receivedBody{ReadCloser: req.Body, ahead: aheadReader{src: req.Body}}
		body.failure.Store(info.Failure)
		if req.Body = body; info.ID != "" {
			reply.upload = body
			r.uploads.Store(info.ID, body)
			defer r.uploads.Delete(info.ID)
		}
		// During a deploy, only this replica may have the middleware that reads the body.
		if !body.readPrefix(info) && !info.Intact && !hasParsedForm(req) {
			err = errBodyChanged
		}
	}
	if err != nil {
		r.cannotForward(w, req, err)
		return
	}
	from.unverified, from.mapping, reply.multiplexed = e.Unverified, e.Mapping, req.ProtoMajor > 1
	next(from, reply, req)
	reply.mark()
}

// receivedBody is a body that fails where the sender's did.
type receivedBody struct {
	io.ReadCloser
	ahead   aheadReader
	offset  int64
	failure atomic.Pointer[bodyFailure]
	ended   atomic.Bool
}

// readPrefix reads ahead as far as the sender has, and returns false if the bytes differ.
func (b *receivedBody) readPrefix(info *bodyInfo) bool {
	limit := info.Prefix
	if info.ID == "" && info.Failure == nil {
		limit++ // nothing may follow
	}
	b.ahead.fillTo(limit)
	prefix, err := b.ahead.buf, b.ahead.err
	if len(prefix) == info.Prefix && crc32.ChecksumIEEE(prefix) == info.Checksum {
		return true
	}
	if errors.As(err, new(*http.MaxBytesError)) || errors.Is(err, io.ErrUnexpectedEOF) {
		b.ahead.discard() // this replica has a lower limit, or the sender has gone
		return true
	}
	return false
}

func (b *receivedBody) Read(p []byte) (int, error) {
	n, err := b.ahead.Read(p)
	if f := b.failure.Load(); f != nil && (err != nil || b.offset+int64(n) > f.Offset) {
		switch n = int(max(0, min(int64(n), f.Offset-b.offset))); {
		case f.TooLarge != nil:
			err = f.TooLarge
		case err != nil && err != io.EOF:
		case f.Message == io.ErrUnexpectedEOF.Error():
			err = io.ErrUnexpectedEOF
		default:
			err = errors.New(f.Message)
		}
	}
	b.offset += int64(n)
	if err != nil {
		b.ended.Store(true)
	}
	return n, err
}

// replyWriter sets replyHeader when the response begins.
type replyWriter struct {
	http.ResponseWriter
	preset      []string      // the fields that middleware had set
	upload      *receivedBody // nil if the whole body is in memory
	multiplexed bool          // the client uses HTTP/2 or later
	marked      bool
}

func (w *replyWriter) mark() {
	if w.marked {
		return
	}
	w.marked = true
	h, words := w.Header(), []string{replyOK}
	for _, name := range append(w.preset, "Content-Length", "Content-Type") {
		if _, ok := h[name]; !ok {
			words = append(words, name)
		}
	}
	if h.Get("Connection") == "close" {
		words = append(words, replyClose)
	}
	h.Set(replyHeader, strings.Join(words, " "))
	if w.multiplexed && w.upload != nil && !w.upload.ended.Load() {
		keepBody(w) // the handler may expect full duplex
	}
}

func (w *replyWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		w.mark()
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *replyWriter) Write(p []byte) (int, error) {
	w.mark()
	return w.ResponseWriter.Write(p)
}

func (w *replyWriter) FlushError() error {
	w.mark()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *replyWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if w.multiplexed {
		return nil, nil, http.ErrNotSupported
	}
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

func (w *replyWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
