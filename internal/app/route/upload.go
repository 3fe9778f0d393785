package route

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"hash/crc32"
	"io"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// This file forwards request bodies. A middleware may have read, limited or decoded one, and few
// correct Content-Length when they do.

var errBodyConsumed = errors.New("a middleware has read the body: make it restore Request.Body, or move it into the handler of Serve")

// bodyInfo describes a forwarded body.
type bodyInfo struct {
	Form     bool         `json:",omitzero"` // it encodes the form that a middleware has parsed
	Intact   bool         `json:",omitzero"` // it is as the client sent it
	Prefix   int          `json:",omitzero"`
	Checksum uint32       `json:",omitzero"` // of the form, or else of the first Prefix bytes
	Failure  *bodyFailure `json:",omitzero"`
	ID       string       `json:",omitzero"` // set if more follows the prefix; see query
}

// bodyFailure is an error in reading a body, which the owner's handler should get.
type bodyFailure struct {
	Offset   int64
	Message  string
	TooLarge *http.MaxBytesError
}

func newBodyFailure(offset int64, err error) *bodyFailure {
	tooLarge, _ := errors.AsType[*http.MaxBytesError](err)
	return &bodyFailure{offset, err.Error(), tooLarge}
}

// upload replaces the body of a request that is about to be forwarded. It still returns all bytes, in
// case this replica becomes the owner.
type upload struct {
	aheadReader
	client   clientBody
	trailer  http.Header // the announced names
	original bool        // no middleware has replaced the body
	awaited  bool        // the client sends it after "100 Continue"
	consumed bool        // a middleware has taken bytes from it
	length   int64       // or -1
	stream   io.Closer   // the body of a call over HTTP/2, or nil
}

// uploadOf returns the upload of req, or nil if it has no body. The first call changes req.
func uploadOf(req *http.Request) *upload {
	if u, ok := req.Body.(*upload); ok || req.Body == nil || req.Body == http.NoBody {
		return u
	}
	original, length := isOriginal(req.Body), lengthInMemory(req.Body)
	if original && req.ContentLength == 0 && req.Trailer == nil {
		return nil
	}
	u := &upload{client: clientBody{body: req.Body, reading: make(chan struct{}, 1)}, trailer: req.Trailer.Clone(), original: original, length: length}
	u.src = &u.client
	if needsHTTP2(req) {
		u.stream = req.Body
	}
	layers := layersOf(req.Body)
	detachLimits(layers)
	if u.awaited = original && req.PostForm == nil && req.Header.Get("Expect") != "" && hasMore(layers); !u.awaited {
		u.fill(uploadDelay(req))
	}
	switch {
	case u.err == io.EOF && len(u.buf) == 0 && req.ContentLength == 0 && req.Trailer == nil:
		return nil
	case u.err == io.EOF || errors.Is(u.err, http.ErrBodyReadAfterClose):
		u.length = int64(len(u.buf))
		short := u.length < req.ContentLength && req.Header["Content-Length"] != nil
		u.consumed = u.err != io.EOF || short && (original || u.length == 0) || u.length == 0 && hadBytes(layers)
	case u.err == nil && original:
		u.length = req.ContentLength
	}
	req.Body = u
	return u
}

// uploadDelay returns how long the beginning of a body may be held back.
func uploadDelay(req *http.Request) time.Duration {
	if protocolOf(req) == plainHTTP {
		return aheadTime
	}
	switch kindOf(req) {
	case streamingMethod:
		return 0
	case unknownMethod:
		return streamDelay
	}
	return aheadTime
}

// Close ends a read of a stream whose client is still open. grpc-go relies on that.
func (u *upload) Close() error {
	if u.stream == nil {
		return nil
	}
	return u.stream.Close()
}

// replayable reports whether the upload is the whole body of a call over HTTP/2.
func (u *upload) replayable() bool { return u.stream != nil && u.err == io.EOF && u.trailer == nil }

// attach sets the body of out, which forwards req. report passes a read error to the receiver, and
// returns whether that has worked.
func (u *upload) attach(out, req *http.Request, report func(*bodyInfo, *bodyFailure) bool) (*bodyInfo, error) {
	info, body := &bodyInfo{Prefix: len(u.buf), Checksum: crc32.ChecksumIEEE(u.buf)}, io.Reader(u)
	info.Intact = u.original && req.ContentLength > 0
	out.ContentLength, out.Trailer = u.length, u.trailer.Clone()
	switch {
	case u.err == nil:
		info.ID = rand.Text()
	case u.length < 0:
		info.Failure = newBodyFailure(int64(len(u.buf)), u.err)
	case hasParsedForm(req) && len(bytes.TrimSpace(u.buf)) == 0:
		info = &bodyInfo{Form: true, Checksum: formChecksum(req)}
		body, out.ContentLength = encodeForm(out.Context(), req)
	case u.consumed:
		return nil, errBodyConsumed
	}
	if out.ContentLength <= 0 || out.Trailer != nil {
		out.ContentLength, out.TransferEncoding = -1, []string{"chunked"}
	}
	var sent int64
	out.Body = readFunc(func(p []byte) (int, error) {
		n, err := body.Read(p)
		switch sent += int64(n); {
		case err == io.EOF && out.Trailer != nil && u.client.err() == io.EOF:
			maps.Copy(out.Trailer, req.Trailer)
		case err != nil && err != io.EOF && out.ContentLength < 0 && report(info, newBodyFailure(sent, err)):
			// With one more byte, the receiver's middleware can return its own error for a body over
			// its limit. The handler never gets that byte.
			body, err = bytes.NewReader(make([]byte, min(sent, 1))), nil
		}
		return n, err
	})
	return info, nil
}

// interruptible returns a body whose reads fail when ctx is done, even if a read of src is blocked. It
// leaves src alone until its own first read. Close also ends a read, which HTTP/2 waits for.
func interruptible(ctx context.Context, src io.Reader) io.ReadCloser {
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })
	start := sync.OnceFunc(func() {
		go func() {
			buf := newBuffer(copyBytes)[:copyBytes]
			defer recycle(buf)
			_, err := io.CopyBuffer(w, src, buf)
			w.CloseWithError(err)
		}()
	})
	return readCloser{Closer: r, Reader: readFunc(func(p []byte) (int, error) {
		start()
		return r.Read(p)
	})}
}

type readCloser struct {
	io.Reader
	io.Closer
}

// readFunc is a body that stays open after a failed attempt to connect.
type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }
func (readFunc) Close() error                 { return nil }

// clientBody lets other goroutines read a body until the handler returns.
type clientBody struct {
	body     io.Reader
	reading  chan struct{} // a lock; waiting for a sync.Mutex would stop the clock under miwtest
	finished atomic.Bool
	result   atomic.Pointer[error]
}

func (b *clientBody) Read(p []byte) (int, error) {
	b.reading <- struct{}{}
	defer func() { <-b.reading }()
	if b.finished.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := b.body.Read(p)
	if err != nil {
		b.result.Store(&err)
	}
	return n, err
}

// err returns the error that has ended the body, or nil.
func (b *clientBody) err() error {
	if err := b.result.Load(); err != nil {
		return *err
	}
	return nil
}

// finishUpload ends all reads of req's body, whose buffers a middleware may reuse for another request.
func finishUpload(w http.ResponseWriter, req *http.Request) {
	u, ok := req.Body.(*upload)
	if !ok || u.client.err() == io.EOF {
		return
	}
	u.client.finished.Store(true)
	_ = u.Close() // or else the trailer would wait for the read deadline
	if deadlinesOf(w, req).setRead(time.Now().Add(aheadTime)) {
		u.client.reading <- struct{}{}
		<-u.client.reading
	}
}
