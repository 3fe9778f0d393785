package harness

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync"
	"time"
)

// poolHost is the address of a load balancer that sends each request to a random node.
const poolHost = "pool"

// httpLatency is the longest time that a request or a response takes without a fault.
const httpLatency = 2 * time.Millisecond

var (
	errRefused = errors.New("connection refused")
	errReset   = errors.New("connection reset")
)

// HTTPRequest is a request on its way to a node. It can be served more than once.
type HTTPRequest struct {
	Node      string
	Head      *http.Request
	Body      []byte
	FailWrite bool // see faultFailWrite
}

// HTTPResponse is a complete response.
type HTTPResponse struct {
	Status int
	Header http.Header
	Body   []byte
}

// HTTPNetwork carries the requests of the Go clients in both tiers, and injects the HTTP faults.
type HTTPNetwork struct {
	r       *Recorder
	cluster Cluster
	// serve passes a request to a node. Cancelling the context closes the connection.
	serve func(context.Context, HTTPRequest) (HTTPResponse, error)

	ctx      context.Context
	cancel   context.CancelFunc
	inFlight sync.WaitGroup

	mu     sync.Mutex
	rng    *rand.Rand
	faults []Step
}

func NewHTTPNetwork(r *Recorder, seed int64, c Cluster, serve func(context.Context, HTTPRequest) (HTTPResponse, error)) *HTTPNetwork {
	n := &HTTPNetwork{r: r, cluster: c, serve: serve, rng: rand.New(rand.NewPCG(uint64(seed), 0x68747470))}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	return n
}

// Inject starts an HTTP fault.
func (n *HTTPNetwork) Inject(s Step) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.faults = append(n.faults, s)
}

// Heal ends an HTTP fault. The requests that it has hit stay lost or delayed.
func (n *HTTPNetwork) Heal(s Step) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.faults = slices.DeleteFunc(n.faults, func(f Step) bool { return f == s })
}

// Close ends all requests and waits for them.
func (n *HTTPNetwork) Close() {
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.inFlight.Wait()
}

// httpPlan is what happens to one request.
type httpPlan struct {
	node           string
	fault          string // or ""
	latency, delay time.Duration
	choice         int // selects among the variants of the fault
}

// plan draws the plan of a request. The caller holds n.mu.
func (n *HTTPNetwork) plan(client string, nodes []string) httpPlan {
	p := httpPlan{node: nodes[n.rng.IntN(len(nodes))], latency: draw(n.rng, 0, httpLatency), choice: n.rng.Int()}
	for _, s := range n.faults {
		if client != "" && (s.Other == "" || s.Other == client) && n.rng.Float64() < s.Amount {
			p.fault, p.delay = s.Fault, draw(n.rng, s.Jump/2, s.Jump+1)
		}
	}
	return p
}

// httpTransport is one client's end of the network. No fault hits the client "".
type httpTransport struct {
	n      *HTTPNetwork
	client string
}

// RoundTrip implements http.RoundTripper. The host of the URL is a node or poolHost.
func (t httpTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	n, ctx := t.n, r.Context()
	req := HTTPRequest{Head: r.Clone(ctx)}
	if r.Body != nil {
		defer r.Body.Close()
		var err error
		if req.Body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	nodes := slices.DeleteFunc(slices.Clone(n.cluster.Nodes()), func(node string) bool {
		return r.URL.Host != poolHost && r.URL.Host != node || !n.cluster.Up(node)
	})
	n.mu.Lock()
	if len(nodes) == 0 || n.ctx.Err() != nil {
		n.mu.Unlock()
		return nil, errRefused
	}
	p, done := n.plan(t.client, nodes), make(chan *http.Response, 1)
	n.inFlight.Go(func() { done <- n.exchange(req, p) })
	n.mu.Unlock()
	if trace := httptrace.ContextClientTrace(ctx); trace != nil && trace.WroteHeaders != nil {
		trace.WroteHeaders()
	}
	select {
	case resp := <-done:
		if resp != nil {
			resp.Request = r
			return resp, nil
		}
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, errReset
}

// exchange carries out a plan. It returns nil if the client gets no response.
func (n *HTTPNetwork) exchange(req HTTPRequest, p httpPlan) *http.Response {
	req.Node, req.FailWrite = p.node, p.fault == faultFailWrite
	client := req.Head.Context()
	if p.fault != "" {
		n.r.count(p.fault)
	}
	sleep(n.ctx, p.latency)
	switch p.fault {
	case faultLoseRequest:
		return n.lose(client, p)
	case faultDelayRequest:
		sleep(n.ctx, p.delay)
	case faultRepeatRequest:
		n.inFlight.Go(func() {
			sleep(n.ctx, p.delay)
			_, _ = n.deliver(req.Head.Context(), req, p.latency<<(p.choice%12)) // nobody reads the response
		})
	case faultBadGateway:
		if p.choice%4 > 0 {
			proxy, cancel := context.WithTimeout(client, p.delay)
			defer cancel()
			_, _ = n.deliver(proxy, req, p.latency)
		}
		return badGateway()
	}
	resp, err := n.deliver(client, req, p.latency+p.delay)
	sleep(n.ctx, p.latency)
	switch {
	case err != nil && req.Head.URL.Host == poolHost:
		return badGateway()
	case err != nil:
		return nil
	case p.fault == faultLoseResponse:
		return n.lose(client, p)
	case p.fault == faultCutResponse:
		// Without a Content-Length, the client cannot tell a closed connection from the end.
		resp.Body = resp.Body[:p.choice/2%max(len(resp.Body), 1)]
		return resp.endingIn([]error{io.ErrUnexpectedEOF, io.EOF}[p.choice%2])
	case p.fault == faultDelayResponse:
		sleep(n.ctx, p.delay)
	}
	if client.Err() == nil {
		n.r.countResponse(req, resp)
	}
	return resp.endingIn(io.EOF)
}

// deliver serves a request. The node notices that the sender has left only after the given time.
func (n *HTTPNetwork) deliver(sender context.Context, req HTTPRequest, notice time.Duration) (HTTPResponse, error) {
	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	defer context.AfterFunc(sender, func() {
		sleep(ctx, notice)
		cancel()
	})()
	return n.serve(ctx, req)
}

// lose resets the connection, or leaves it silent until the client gives up.
func (n *HTTPNetwork) lose(client context.Context, p httpPlan) *http.Response {
	if p.choice%2 == 0 {
		select {
		case <-client.Done():
		case <-n.ctx.Done():
		}
	}
	return nil
}

func badGateway() *http.Response {
	page := []byte("<html><body><h1>502 Bad Gateway</h1></body></html>")
	return HTTPResponse{http.StatusBadGateway, http.Header{"Content-Type": {"text/html"}}, page}.endingIn(io.EOF)
}

// endingIn returns a response whose body ends with err.
func (r HTTPResponse) endingIn(err error) *http.Response {
	body := io.MultiReader(bytes.NewReader(r.Body), failingReader{err})
	return &http.Response{Status: http.StatusText(r.Status), StatusCode: r.Status, Header: r.Header, ContentLength: -1, Body: io.NopCloser(body)}
}

type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }
