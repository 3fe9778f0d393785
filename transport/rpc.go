package transport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Method identifies a remote procedure. The user of the Transport assigns the numbers.
type Method uint8

// Handler serves a call. Each call runs on its own goroutine. ctx is done when the caller's
// deadline passes, the caller cancels, the connection is lost or the Transport closes. The
// handler may retain body. A panic is logged and returned to the caller as an error.
type Handler func(ctx context.Context, peer Identity, m Method, body []byte) ([]byte, error)

// Serve sets the RPC handler. Calls that arrive earlier are refused with CodeNotServing.
func (t *Transport) Serve(h Handler) { t.rpc.handler.Store(&h) }

// rpc holds the RPC handler and the pool of client connections.
type rpc struct {
	handler  atomic.Pointer[Handler]
	handlers sync.WaitGroup // running

	mu    sync.RWMutex
	peers map[peerKey]*poolPeer // guarded by mu
}

type peerKey struct {
	addr, want string
	spare      int // 0 for the connection that all calls share; see CallHedged
}

// poolPeer holds the connection to one peer, or the dial in progress.
type poolPeer struct {
	conn    atomic.Pointer[clientConn]
	mu      sync.Mutex
	attempt *attempt // guarded by mu; nil if no dial is in progress
}

// attempt is a dial that all calls to a peer share.
type attempt struct {
	done chan struct{}
	conn *clientConn // valid after done, like err
	err  error
}

// staleTries is how many connections a call tries when they turn out to be closed.
const staleTries = 3

// Call sends a request to the node at addr (host:port) and returns the response and the peer's
// identity. If wantNodeID is not empty, the peer must have that ID. Connections are shared,
// opened on demand, and closed after a minute without calls.
//
// An *RPCError is the peer's error response. An error that matches ErrNotSent, such as a
// *RefusedError, means that the request did not reach a handler. After any other error
// (ErrConnLost or a context error), the handler may have run.
func (t *Transport) Call(ctx context.Context, addr, wantNodeID string, m Method, body []byte) ([]byte, Identity, error) {
	return t.call(ctx, peerKey{addr: addr, want: wantNodeID}, m, body)
}

// spareConns is how many further connections to a peer CallHedged may use.
const spareConns = 3

// CallHedged is like Call, for a request that may be handled more than once. If delay passes without a
// response, it also sends the request on some spare connections, so that the retransmissions of one
// connection do not hold it up. It returns the first response, or the last error once no attempt is
// left in flight. The caller must not modify body afterwards. With a delay of 0, CallHedged is Call.
func (t *Transport) CallHedged(ctx context.Context, addr, wantNodeID string, m Method, body []byte, delay time.Duration) ([]byte, Identity, error) {
	if delay <= 0 {
		return t.Call(ctx, addr, wantNodeID, m, body)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		body []byte
		peer Identity
		err  error
	}
	results, sent := make(chan result, 1+spareConns), 0
	send := func() {
		k := peerKey{addr, wantNodeID, sent}
		sent++
		go func() {
			response, peer, err := t.call(ctx, k, m, body)
			results <- result{response, peer, err}
		}()
	}
	late := time.NewTimer(delay)
	defer late.Stop()
	send()
	for failed := 0; ; {
		select {
		case r := <-results:
			_, refused := errors.AsType[*RPCError](r.err)
			if failed++; r.err == nil || refused || failed == sent {
				return r.body, r.peer, r.err
			}
		case <-late.C:
			for sent <= spareConns { // all at once, so that none is closed as idle before it is needed
				send()
			}
		}
	}
}

func (t *Transport) call(ctx context.Context, k peerKey, m Method, body []byte) ([]byte, Identity, error) {
	addr := k.addr
	if len(body) > MaxBody {
		return nil, Identity{}, notSent(fmt.Errorf("call %s: %w: the body has %d bytes, at most %d fit", addr, ErrTooLarge, len(body), MaxBody))
	}
	for try := 1; ; try++ {
		c, err := t.connTo(ctx, k)
		if err != nil {
			return nil, Identity{}, notSent(fmt.Errorf("call %s: %w", addr, err))
		}
		response, err := c.call(ctx, m, body)
		if !c.clustersKnown() { // the next handshake may reveal the peer's cluster
			c.retire()
		}
		if err == nil {
			return response, c.s.peer, nil
		}
		if failure, ok := errors.AsType[*RPCError](err); ok {
			return nil, c.s.peer, failure
		}
		if _, ok := errors.AsType[*staleError](err); ok && try < staleTries && t.ctx.Err() == nil {
			continue
		}
		return nil, c.s.peer, fmt.Errorf("call %s: %w", addr, err)
	}
}

// connTo returns an open connection, dialing if necessary.
func (t *Transport) connTo(ctx context.Context, k peerKey) (*clientConn, error) {
	if t.ctx.Err() != nil {
		return nil, ErrClosed
	}
	self := t.cfg.Identity()
	p := t.poolPeer(k)
	if c := p.conn.Load(); c != nil && c.usable(self) {
		return c, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, contextError(ctx)
	}
	p.mu.Lock()
	stale := p.conn.Load()
	if stale != nil {
		if stale.usable(self) {
			p.mu.Unlock()
			return stale, nil
		}
		p.conn.Store(nil)
	}
	a := p.attempt
	if a == nil {
		a = &attempt{done: make(chan struct{})}
		if !t.spawn(func() { t.dialPeer(k, p, a) }) {
			p.mu.Unlock()
			return nil, ErrClosed
		}
		p.attempt = a
	}
	p.mu.Unlock()
	if stale != nil {
		stale.retire() // outside the lock, which closing the connection also takes
	}
	select {
	case <-a.done:
		return a.conn, a.err
	case <-ctx.Done():
		return nil, contextError(ctx)
	}
}

func (t *Transport) poolPeer(k peerKey) *poolPeer {
	t.rpc.mu.RLock()
	p := t.rpc.peers[k]
	t.rpc.mu.RUnlock()
	if p != nil {
		return p
	}
	t.rpc.mu.Lock()
	defer t.rpc.mu.Unlock()
	if p = t.rpc.peers[k]; p == nil {
		p = &poolPeer{}
		t.rpc.peers[k] = p
	}
	return p
}

// dialPeer opens one connection for all waiting calls. It does not depend on any caller's
// context.
func (t *Transport) dialPeer(k peerKey, p *poolPeer, a *attempt) {
	s, err := t.dial(t.ctx, KindRPC, k.addr, k.want, nil)
	p.mu.Lock()
	if err == nil {
		a.conn = newClientConn(t, s, func() { t.forget(k, p) })
		p.conn.Store(a.conn)
	}
	a.err = err
	p.attempt = nil
	close(a.done)
	p.mu.Unlock()
	if err != nil {
		t.forget(k, p)
	}
}

// retireClients makes later calls use new connections. Calls in flight finish on the old ones.
func (t *Transport) retireClients() {
	t.rpc.mu.RLock()
	peers := slices.Collect(maps.Values(t.rpc.peers))
	t.rpc.mu.RUnlock()
	for _, p := range peers {
		if c := p.conn.Load(); c != nil {
			c.retire()
		}
	}
}

// forget removes a peer without an open connection, so that old addresses do not accumulate.
func (t *Transport) forget(k peerKey, p *poolPeer) {
	t.rpc.mu.Lock()
	defer t.rpc.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.conn.Load(); (c == nil || c.unusable.Load()) && p.attempt == nil && t.rpc.peers[k] == p {
		delete(t.rpc.peers, k)
	}
}
