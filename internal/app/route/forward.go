package route

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

const (
	// dialTimeout limits one attempt to connect, after which the owner is looked up again.
	dialTimeout = 2 * time.Second
	// idleTimeout is shorter than that of the usual server. A request fails if the server closes its
	// connection while it is being sent.
	idleTimeout = 2 * time.Second
	// continueTimeout is how long a body waits for "100 Continue", which a proxy may not pass on.
	continueTimeout = 5 * time.Second
	// deadlineGrace is how long the owner may still respond after the deadline of a request. The
	// middleware that has set it runs there too, and decides what the response is.
	deadlineGrace = time.Second
)

var (
	errMisdirected = errors.New("another replica has responded: check that each replica has an MIW_SERVICE_URL of its own")
	errStranger    = errors.New("the response does not come from Route: check MIW_SERVICE_URL, and that all replicas mount Route alike")
	errClosed      = errors.New("the connection was closed during the upload")
	errStopped     = errors.New("this replica has stopped")
	errBrokenOff   = errors.New("the owner's response has broken off")
)

// exchange is one attempt to forward a request.
type exchange struct {
	*forwarder
	to     target
	w      http.ResponseWriter
	req    *http.Request
	ctx    context.Context
	cancel context.CancelCauseFunc
	status *status   // of the receiver
	upload *upload   // nil without a body
	rpc    *rpc      // nil for a plain request
	conn   *peerConn // nil until the transport has one

	valid, connected bool // how far the transport has got with the request
	deadlines        deadlines
	writeTimeout     time.Duration // of this replica's server
}

// forward sends req to another replica and copies its response. It returns an error only if it got
// no connection, in which case req can still be served. It may replace req.Body; see finishUpload.
func (f *forwarder) forward(to target, deadline time.Time, w http.ResponseWriter, req *http.Request) (err error) {
	if err := req.Context().Err(); err != nil {
		return err
	}
	x, p := &exchange{forwarder: f, to: to, w: w, req: req, deadlines: deadlinesOf(w, req)}, f.r.peerOf(to)
	x.ctx, x.cancel = context.WithCancelCause(context.WithValue(context.WithoutCancel(req.Context()), peerKey{}, p))
	defer x.cancel(nil)
	defer context.AfterFunc(p.alive, func() { x.cancel(errOwnerDied) })()
	detach := context.AfterFunc(req.Context(), func() {
		if req.Context().Err() == context.DeadlineExceeded {
			_ = syncutil.Sleep(x.ctx, deadlineGrace)
		}
		x.cancel(context.Cause(req.Context()))
	})
	defer detach()
	if x.rpc = newRPC(w, req); x.rpc != nil {
		x.rpc.endStreamWith(x.ctx, f.r.stopped, x.endStream)
	}

	if x.status = p.status.Load(); x.status == nil || time.Since(x.status.at) > statusLifetime {
		if x.status, err = f.r.refresh(x.ctx, p, time.Now().Add(-statusLifetime)); err != nil {
			return x.describe(err)
		}
	}
	x.to.hop.wait = time.Until(deadline)
	resp, err := x.roundTrip()
	if x.upload != nil && x.upload.client.err() != io.EOF && req.ProtoMajor == 1 {
		keepBody(w)
	}
	defer x.limitWrite() // for what the server writes afterwards
	switch {
	case err == nil:
	case needsHTTP2(req) && lacksHTTP2(x.conn, err):
		f.r.reportRefusal(f.r.c.View(), to.key, x.describe(errNoHTTP2))
		refuse(w, req, http.StatusServiceUnavailable, "this call was not processed: "+errNoHTTP2.Error())
		return nil
	case !x.valid && x.ctx.Err() == nil:
		f.r.cannotForward(w, req, err)
		return nil
	case !x.connected:
		return x.describe(err)
	default:
		x.fail(err)
		return nil
	}
	defer resp.Body.Close()
	if x.mayBeStranger(p, resp) {
		f.r.list(to.key, "a request for it has succeeded without reaching its owner", x.describe(errStranger))
	}
	switch {
	case resp.Header.Get(replyHeader) == replyMisdirected:
		f.r.reportRefusal(f.r.c.View(), to.key, x.describe(errMisdirected))
		unavailable(w, req)
	case resp.StatusCode == http.StatusSwitchingProtocols:
		detach() // a hijacked connection outlasts the context of its request
		x.tunnel(resp)
	default:
		x.copyResponse(resp)
	}
	return nil
}

func (x *exchange) describe(err error) error {
	return fmt.Errorf("forward to node %s at %s: %w", x.to.session.NodeID, x.to.url, err)
}

func (x *exchange) roundTrip() (*http.Response, error) {
	var mu sync.Mutex
	returned := false
	defer func() {
		mu.Lock()
		defer mu.Unlock()
		returned = true
	}()
	sending, stopSending := context.WithCancelCause(x.ctx)
	out, e, err := x.newRequest(httptrace.WithClientTrace(x.ctx, &httptrace.ClientTrace{
		GetConn: func(string) { x.valid = true },
		GotConn: func(info httptrace.GotConnInfo) {
			if secure, ok := info.Conn.(*tls.Conn); ok {
				info.Conn = secure.NetConn()
			}
			x.valid, x.connected, x.conn = true, true, info.Conn.(*peerConn) // HTTP/2 may skip GetConn
			x.liftDeadlines()
			if x.upload == nil {
				return
			}
			unwatch := context.AfterFunc(x.conn.closed, func() { stopSending(errClosed) })
			context.AfterFunc(x.ctx, func() { unwatch() })
		},
		Got1xxResponse: func(status int, header textproto.MIMEHeader) error { // on another goroutine
			mu.Lock()
			defer mu.Unlock()
			if !returned && status != http.StatusContinue { // reading the body sends that one
				x.copyInformational(status, http.Header(header))
			}
			return nil
		},
	}))
	if err != nil {
		return nil, err
	}
	if x.upload != nil && x.upload.err == nil {
		out.Body = interruptible(sending, out.Body) // the transport reports no failure during a read
	}
	if x.rpc != nil {
		x.prepareCall(out)
	}
	if x.status.Key == "" {
		return x.transport.RoundTrip(out)
	}
	release, err := x.sendEnvelope(e, out.Header)
	if err != nil {
		x.valid = true // another attempt may succeed
		return nil, err
	}
	resp, err := x.transport.RoundTrip(out)
	if err == nil && resp.Header[replyHeader] != nil {
		release()
	}
	return resp, err
}

// prepareCall lets the transport send a call again that the owner's server has refused unread, as it does
// when it shuts down. If the transport then gets no connection, the call can still be served.
func (x *exchange) prepareCall(out *http.Request) {
	if x.upload != nil && x.upload.replayable() {
		whole := bytes.Clone(x.upload.buf) // the upload recycles its buffer
		out.GetBody = func() (io.ReadCloser, error) {
			x.connected = false
			return io.NopCloser(bytes.NewReader(whole)), nil
		}
		out.Body = io.NopCloser(bytes.NewReader(whole))
	}
	out.Body = x.rpc.watchBody(out.Body)
}

// endStream ends a stream for which http.Server.Shutdown would wait forever, after its current message.
func (x *exchange) endStream(error) {
	x.rpc.cut(errStopped)
	time.AfterFunc(abortGrace, func() { x.cancel(errStopped) })
}

// liftDeadlines leaves the timeouts to the owner's server, where the handler can change them. It
// keeps them if a middleware could finish the request before they are set again.
func (x *exchange) liftDeadlines() {
	if s, ok := x.req.Context().Value(http.ServerContextKey).(*http.Server); ok && x.deadlines.synchronous {
		if s.ReadTimeout > 0 {
			x.deadlines.setRead(time.Time{})
		}
		if s.WriteTimeout > 0 && x.deadlines.setWrite(time.Time{}) {
			x.writeTimeout = s.WriteTimeout
		}
	}
}

// limitWrite applies the server's WriteTimeout to the next write, because the owner cannot end a
// write to a client that has stopped reading.
func (x *exchange) limitWrite() {
	if x.writeTimeout > 0 {
		x.deadlines.setWrite(time.Now().Add(x.writeTimeout))
	}
}

// reportFailure tells the receiver that the body has failed, and returns whether it knows.
func (x *exchange) reportFailure(info *bodyInfo, f *bodyFailure) bool {
	if x.status.Key == "" || info.ID == "" {
		return x.status.Key != "" && info.Failure != nil
	}
	ctx, cancel := context.WithTimeout(x.ctx, dialTimeout)
	defer cancel()
	for {
		if st, err := x.r.ask(ctx, x.to.session, query{Upload: info.ID, Failure: f}); err == nil && st.Recorded {
			return true
		}
		if syncutil.Sleep(ctx, redialInterval) != nil { // the request may still be in its middleware
			return false
		}
	}
}

// mayBeStranger reports whether resp claims to have changed something, although no request has ever
// arrived through the receiver's URL. That is no proof, because its middleware may have responded.
func (x *exchange) mayBeStranger(p *peer, resp *http.Response) bool {
	if x.status.Key == "" || x.status.Reached || resp.Header[replyHeader] != nil || resp.StatusCode >= http.StatusMultipleChoices || repeatable(x.req) {
		return false
	}
	st, err := x.r.refresh(x.ctx, p, time.Now())
	return err == nil && !st.Reached
}

// fail responds to a request that may have reached a handler.
func (x *exchange) fail(cause error) {
	var bodyErr error
	if x.upload != nil {
		bodyErr = x.upload.client.err()
	}
	switch {
	case errors.As(bodyErr, new(*http.MaxBytesError)):
		http.Error(x.w, bodyErr.Error(), http.StatusRequestEntityTooLarge)
	case bodyErr != nil && bodyErr != io.EOF && bodyErr != http.ErrBodyReadAfterClose:
		http.Error(x.w, "the body of the request is incomplete or invalid", http.StatusBadRequest)
	default:
		if x.req.Context().Err() == nil && context.Cause(x.ctx) != errStopped {
			x.r.warn("the owner has not responded to a request; responding with 502", x.to.key, x.describe(cause))
		}
		badGateway(x.w, x.req)
	}
}
