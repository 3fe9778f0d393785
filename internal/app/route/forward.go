package route

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// dialTimeout limits one attempt to connect, after which the owner is looked up again.
	dialTimeout = 2 * time.Second
	// idleTimeout is shorter than that of the usual server. A request fails if the server closes its
	// connection while it is being sent.
	idleTimeout = 2 * time.Second
)

var errOwnerDied = errors.New("the owner's session has expired")

// forwarder sends requests to other replicas.
type forwarder struct {
	r         *Router
	transport *http.Transport
}

func newForwarder(r *Router, tlsConfig *tls.Config) *forwarder {
	t := &http.Transport{
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			return r.node.Dial(ctx, addr)
		},
		TLSClientConfig: tlsConfig.Clone(), TLSHandshakeTimeout: dialTimeout,
		IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: 256, DisableCompression: true,
	}
	if t.TLSClientConfig != nil {
		t.TLSClientConfig.NextProtos = nil // an upgrade needs HTTP/1.1
	}
	context.AfterFunc(r.stopped, t.CloseIdleConnections)
	return &forwarder{r, t}
}

// forward sends req to another replica and copies its response. It returns an error only if it got
// no connection, in which case it has touched neither req's body nor w.
func (f *forwarder) forward(to target, deadline time.Time, w http.ResponseWriter, req *http.Request) (err error) {
	ctx, cancel := context.WithCancelCause(req.Context())
	defer cancel(nil)
	defer context.AfterFunc(f.r.untilDead(to), func() { cancel(errOwnerDied) })()
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	to.hop.wait = time.Until(deadline)
	body := &requestBody{}
	proxy := httputil.ReverseProxy{
		Transport: f.transport,
		ErrorLog:  slog.NewLogLogger(f.r.log.Handler(), slog.LevelDebug),
		Rewrite:   func(p *httputil.ProxyRequest) { rewrite(p, to, body) },
		ModifyResponse: func(resp *http.Response) error {
			for name := range resp.Header { // middleware has run on both replicas
				w.Header().Del(name)
			}
			if req.ProtoMajor == 1 && req.ContentLength != 0 && !body.read.Load() {
				// Otherwise the server discards the rest of the body before it sends the response.
				w.Header().Set("Connection", "close")
			}
			if isEventStream(req.Method, resp.Header) {
				resp.Body = &eventStream{resp.Body, context.AfterFunc(f.r.stopped, func() { cancel(nil) })}
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, cause error) {
			cause = fmt.Errorf("forward to node %s at %s: %w", to.session.NodeID, to.url, cause)
			if !connected.Load() {
				err = cause
				return
			}
			if req.Context().Err() == nil {
				f.r.warn("the owner has not responded to a request; responding with 502", to.key, cause)
			}
			badGateway(w)
		},
	}
	proxy.ServeHTTP(w, req.WithContext(ctx))
	return err
}

// rewrite addresses a request to another replica, whose server should see it as this one's did.
func rewrite(p *httputil.ProxyRequest, to target, body *requestBody) {
	if original, err := url.ParseRequestURI(p.In.RequestURI); err == nil { // before any http.StripPrefix
		p.Out.URL = original
	}
	p.Out.URL.Scheme, p.Out.URL.Host, _ = strings.Cut(to.url, "://")
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()
	for _, name := range []string{"Forwarded", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := p.In.Header[name]; ok {
			p.Out.Header[name] = values
		}
	}
	p.Out.Header.Set(hopHeader, to.hop.String())

	// http.Transport repeats a request that it considers idempotent if a reused connection fails,
	// unless the request has a body that it cannot get again.
	body.r, p.Out.GetBody = p.Out.Body, nil
	if body.r == nil {
		body.r = http.NoBody
		if !repeatable(p.Out) {
			return
		}
	}
	p.Out.Body = body
}

// repeatable reports whether http.Transport considers req idempotent.
func repeatable(req *http.Request) bool {
	switch req.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return req.Header["Idempotency-Key"] != nil || req.Header["X-Idempotency-Key"] != nil
}

// requestBody stays open after a failed attempt to connect, and records whether it has been read to
// its end.
type requestBody struct {
	r    io.Reader
	read atomic.Bool
}

func (b *requestBody) Read(p []byte) (int, error) {
	n, err := b.r.Read(p)
	b.read.Store(err != nil)
	return n, err
}

func (*requestBody) Close() error { return nil }

// eventStream is a response that ends when the Router stops, because http.Server.Shutdown would
// wait for it forever. Its client reconnects to another replica.
type eventStream struct {
	io.ReadCloser
	unwatch func() bool // false if the Router has stopped
}

func (s *eventStream) Read(p []byte) (int, error) {
	n, err := s.ReadCloser.Read(p)
	if err != nil && !s.unwatch() {
		err = io.EOF
	}
	return n, err
}

func (s *eventStream) Close() error {
	s.unwatch()
	return s.ReadCloser.Close()
}

// untilDead returns a context that is cancelled if the target's session ends other than by a graceful
// stop, so that no request waits for a frozen host. A replica that stops gracefully still completes
// its requests.
func (r *Router) untilDead(to target) context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	id := to.session.ID
	if ctx, ok := r.peers[id]; ok {
		return ctx
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.peers[id] = ctx
	go func() {
		if r.awaitEnd(to.session, to.revision).Died() {
			cancel()
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.peers, id)
	}()
	return ctx
}

// awaitEnd returns why a session that was live at a revision has ended. It returns 0 if the Router
// stops first. Its watch also makes a learner get the changes of the session's leases at once.
func (r *Router) awaitEnd(s *fsm.Session, revision uint64) fsm.EndReason {
	changed, unwatch := r.c.Watch(fsm.SessionTopic(s.ID))
	defer unwatch()
	for {
		v := r.c.View()
		if _, live := v.Session(s.ID); !live {
			events, _ := v.Events(fsm.AfterRevision(revision))
			for e := range events {
				if e.Type == fsm.EventInstanceLeft && e.Who.InstanceID == s.InstanceID {
					return e.EndReason
				}
			}
			return fsm.EndExpired // the event is no longer kept
		}
		revision = v.Revision()
		select {
		case <-changed:
		case <-r.stopped.Done():
			return 0
		}
	}
}
