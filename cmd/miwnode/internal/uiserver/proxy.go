package uiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

const (
	// maxBody is the API's limit on the body of the forwarded routes.
	maxBody = 1 << 20
	// maxAttempts bounds the number of nodes that one request is sent to.
	maxAttempts = 3
)

// forwardedHeaders are the only headers of a browser that reach the node.
var forwardedHeaders = []string{"Content-Type", "Idempotency-Key", "If-Match", "Last-Event-ID", apiclient.ClusterHeader}

// proxy returns a handler that forwards requests to a node. write reports whether they may
// change the state.
func (s *Server) proxy(write bool) http.Handler {
	return http.MaxBytesHandler(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.RawQuery = r.In.URL.RawQuery // let the node refuse a malformed query
			r.Out.Header = http.Header{}
			for _, name := range forwardedHeaders {
				if value := r.In.Header.Get(name); value != "" {
					r.Out.Header.Set(name, value)
				}
			}
			if s.cfg.Token != "" {
				r.Out.Header.Set("Authorization", "Bearer "+s.cfg.Token)
			}
		},
		Transport:      transport{s.cfg, write},
		ModifyResponse: checkToken,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
				writeError(w, http.StatusBadRequest, fsm.CodeInvalidArgument, "the body is larger than %d bytes", maxBody)
			} else if write && sent(err) {
				writeError(w, http.StatusGatewayTimeout, fsm.CodeUncertain, "%v; check whether the request took effect before you retry", err)
			} else {
				writeError(w, http.StatusServiceUnavailable, fsm.CodeNotReady, "%v", err)
			}
		},
		ErrorLog: discardLog,
	}, maxBody)
}

// checkToken returns an error if the node has refused the API token. The page would take the
// node's response for a refusal of its own token, and ask the user to sign in again.
func checkToken(resp *http.Response) error {
	var access struct{ Role string }
	if strings.HasSuffix(resp.Request.URL.EscapedPath(), "/v1/access") {
		raw, _ := io.ReadAll(resp.Body) // buffered by transport.send
		resp.Body = io.NopCloser(bytes.NewReader(raw))
		_ = json.Unmarshal(raw, &access) // an error response has no role
	}
	if resp.StatusCode == http.StatusUnauthorized || access.Role == "none" {
		return errors.New("the node no longer accepts the API token: restart miwnode ui with a valid --api-token-file")
	}
	return nil
}

// transport sends requests to the current node.
type transport struct {
	cfg   Config
	write bool
}

// RoundTrip repeats a request if its node was replaced in the meantime, unless it is a write that
// may have been sent. It discards even a complete response, which may be the error of a node that
// is stopping.
func (t transport) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	var body []byte
	if r.Body != nil {
		defer r.Body.Close()
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	for attempt := 1; ; attempt++ {
		node := t.cfg.Node()
		resp, err := t.send(node, r, body)
		if t.write && (err == nil || sent(err)) || attempt == maxAttempts || t.cfg.Node() == node {
			return resp, err
		}
		if err == nil {
			resp.Body.Close()
		}
	}
}

// send sends r to one node. It reads the whole response unless that is an event stream, so that a
// node that dies halfway causes an error instead of a truncated body.
func (t transport) send(node *apiclient.Client, r *http.Request, body []byte) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	limit := time.AfterFunc(t.cfg.Timeout, func() { cancel(fmt.Errorf("no response within %v", t.cfg.Timeout)) })
	defer limit.Stop()
	resp, err := node.Forward(ctx, r, body)
	if err == nil && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream") {
		resp.Body = eventStream{resp.Body, cancel}
		return resp, nil
	}
	defer cancel(nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, &apiclient.UnreachableError{Addr: node.Addr, Sent: true, Err: err}
	}
	resp.Body = io.NopCloser(bytes.NewReader(raw))
	return resp, nil
}

// sent reports whether the request that failed with err may have reached the node.
func sent(err error) bool {
	e, ok := errors.AsType[*apiclient.UnreachableError](err)
	return ok && e.Sent
}

// eventStream is a body that ends without an error when its node dies. The reader drops an
// incomplete event and resumes, as after any other end.
type eventStream struct {
	body   io.ReadCloser
	cancel context.CancelCauseFunc
}

func (s eventStream) Read(p []byte) (int, error) {
	n, err := s.body.Read(p)
	if err != nil {
		err = io.EOF
	}
	return n, err
}

func (s eventStream) Close() error {
	s.cancel(nil)
	return s.body.Close()
}
