package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/platform/openfiles"
)

// Transport is a node's endpoint for all streams and packets between nodes.
type Transport struct {
	cfg       Config
	log       *slog.Logger
	advertise atomic.Value  // host:port
	auth      authenticator // nil without TLS
	listener  net.Listener
	packets   net.PacketConn

	ctx    context.Context // cancelled by Close
	cancel context.CancelCauseFunc
	tasks  sync.WaitGroup // all goroutines except RPC handlers

	limits     limits
	handshakes pendingHandshakes
	peers      peerIncarnations
	logLimit   loglimit.Limiter
	streams    streamTable
	gossip     atomic.Pointer[gossipLayer] // the current layer
	rpc        rpc
}

// streamTable holds the open streams and the layers that receive new ones.
type streamTable struct {
	accepted atomic.Uint64 // inbound streams so far; a logical clock

	mu     sync.Mutex
	closed bool
	open   map[*stream]struct{}
	layers map[Kind]*layer // the current raft and gossip layers
}

// Listen binds cfg.Bind and starts accepting connections.
func Listen(cfg Config) (*Transport, error) {
	t, err := newTransport(cfg)
	if err != nil {
		return nil, err
	}
	t.listener, t.packets, err = t.cfg.Network.Listen(t.cfg.Bind)
	if err != nil {
		return nil, err
	}
	if err := t.resolveAdvertiseAddr(); err != nil {
		return nil, errors.Join(err, t.listener.Close(), t.packets.Close())
	}
	t.followCredentials()
	t.tasks.Go(t.accept)
	t.tasks.Go(t.readPackets)
	return t, nil
}

// NewClient returns a Transport that binds nothing and supports only Call. It is for a process
// that acts for a node, such as its guard.
func NewClient(cfg Config) (*Transport, error) {
	t, err := newTransport(cfg)
	if err != nil {
		return nil, err
	}
	t.advertise.Store(t.cfg.Identity().Addr)
	return t, nil
}

func newTransport(cfg Config) (*Transport, error) {
	if err := errors.Join(cfg.Validate(), cfg.validateIdentity()); err != nil {
		return nil, fmt.Errorf("transport configuration: %w", err)
	}
	t := &Transport{cfg: cfg.withDefaults(), limits: limitsFor(openfiles.Limit())}
	t.cfg.Network = t.cfg.restrictedNetwork()
	t.log = t.cfg.Logger
	t.ctx, t.cancel = context.WithCancelCause(context.Background())
	switch {
	case cfg.Secret != nil:
		t.auth = &secretAuth{secret: (*keyReloader)(cfg.Secret), nodeID: cfg.Identity().NodeID}
	case cfg.TLS != nil:
		t.auth = cfg.TLS
	}
	t.streams.open = map[*stream]struct{}{}
	t.streams.layers = map[Kind]*layer{}
	t.rpc.peers = map[peerKey]*poolPeer{}
	return t, nil
}

// resolveAdvertiseAddr determines the advertised address and checks it against the
// certificate.
func (t *Transport) resolveAdvertiseAddr() error {
	host, port, err := net.SplitHostPort(t.listener.Addr().String())
	if err != nil {
		return fmt.Errorf("bound address: %w", err)
	}
	if t.cfg.Advertise != "" {
		host, p, err := splitHostPort(t.cfg.Advertise, port)
		if err != nil {
			return fieldError("Advertise", "%w", err)
		}
		if p == "0" {
			p = port
		}
		t.advertise.Store(net.JoinHostPort(host, p))
	} else {
		if isUnspecified(host) {
			if host, err = t.ownHost(); err != nil {
				return err
			}
		}
		t.advertise.Store(net.JoinHostPort(host, port))
	}
	if t.cfg.TLS != nil {
		files, id := t.cfg.TLS, t.cfg.Identity().NodeID
		if err := files.CheckName(id, t.AdvertiseAddr()); err != nil {
			return fieldError("TLS", "the certificate does not match this node: %w", err)
		}
		files.reloader().Require(func(c *credential.Certificate) error { return files.checkName(c.Pair.Leaf, id, t.AdvertiseAddr()) })
	}
	return nil
}

// ownHost returns the address to advertise when the bind address is unspecified.
func (t *Transport) ownHost() (string, error) {
	if n, ok := t.cfg.Network.(localAddresser); ok {
		addrs, err := n.LocalAddrs()
		if err == nil && len(addrs) > 0 {
			return addrs[0].String(), nil
		}
	}
	return "", fieldError("Advertise", "no address of this machine was found for %s: set the address at which other nodes reach this node", t.cfg.Bind)
}

// Addr returns the bound host:port, or "" for a client.
func (t *Transport) Addr() string {
	if t.listener == nil {
		return ""
	}
	return t.listener.Addr().String()
}

// AdvertiseAddr returns the host:port at which other nodes reach this node.
func (t *Transport) AdvertiseAddr() string { return t.advertise.Load().(string) }

// SetAdvertiseHost changes the host of the advertised address, and closes the streams that use
// the former one. It fails if the certificate does not allow the host. Gossip must be restarted
// to spread the new address.
func (t *Transport) SetAdvertiseHost(host string) error {
	former := t.AdvertiseAddr()
	_, port, err := net.SplitHostPort(former)
	addr := net.JoinHostPort(host, port)
	if err == nil && t.cfg.TLS != nil {
		err = t.cfg.TLS.CheckName(t.cfg.Identity().NodeID, addr)
	}
	if err != nil || addr == former {
		return err
	}
	t.advertise.Store(addr)
	t.spawn(func() { t.closeStreams(func(s *stream) bool { return sameHost(s.LocalAddr(), former) }) })
	return nil
}

// sameHost reports whether a socket's address has the host of addr.
func sameHost(socket net.Addr, addr string) bool {
	a, _, _ := net.SplitHostPort(socket.String())
	b, _, _ := net.SplitHostPort(addr)
	return a == b
}

// self returns this node's current handshake information.
func (t *Transport) self() handshakeInfo {
	id := t.cfg.Identity()
	if id.Addr == "" {
		id.Addr = t.AdvertiseAddr()
	}
	g := handshakeInfo{id: id, clusterName: t.cfg.ClusterName}
	for _, key := range t.cfg.gossipKeys() {
		g.checks = append(g.checks, gossipCheck(key))
	}
	return g
}

// handlerGrace is how long Close waits for handlers that ignore their context.
const handlerGrace = 5 * time.Second

// Close stops listening, closes all streams, cancels the contexts of handlers and waits for
// all goroutines. It returns an error if a handler does not return in time. It must not be
// called from a handler.
func (t *Transport) Close() error {
	t.cancel(ErrClosed)
	if t.listener != nil {
		// Both fail only if they are closed already.
		_ = t.listener.Close()
		_ = t.packets.Close()
	}
	t.handshakes.closeAll()
	t.streams.mu.Lock()
	t.streams.closed = true
	open := t.streams.open
	t.streams.open = map[*stream]struct{}{}
	layers := t.streams.layers
	t.streams.layers = map[Kind]*layer{}
	t.streams.mu.Unlock()
	for _, l := range layers {
		l.shut()
	}
	for s := range open {
		_ = s.Conn.Close()
	}
	t.tasks.Wait()

	done := make(chan struct{})
	go func() {
		t.rpc.handlers.Wait()
		close(done)
	}()
	grace := time.NewTimer(handlerGrace)
	defer grace.Stop()
	select {
	case <-done:
		return nil
	case <-grace.C:
		return fmt.Errorf("close transport: a handler has not returned for %v after its context ended", handlerGrace)
	}
}

// spawn runs f on a goroutine that Close waits for, unless the Transport is closed.
func (t *Transport) spawn(f func()) bool {
	t.streams.mu.Lock()
	defer t.streams.mu.Unlock()
	if t.streams.closed {
		return false
	}
	t.tasks.Go(f)
	return true
}

// stream is a connection that has completed the handshake. Closing the Transport closes it.
type stream struct {
	net.Conn
	t         *Transport
	kind      Kind
	dialled   bool
	peer      Identity
	peerChain [][]byte // nil without TLS
	self      Identity // as sent in the handshake
	layer     *layer   // owner, for raft and gossip

	// Values of streamTable.accepted.
	serial   uint64        // when it was accepted
	lastRead atomic.Uint64 // when data last arrived; 0 = never
}

// Peer returns the identity that the other end presented in the handshake.
func (s *stream) Peer() Identity { return s.peer }

// chainOf returns the peer's certificates, or nil without TLS.
func chainOf(state *tls.ConnectionState) (chain [][]byte) {
	if state != nil {
		for _, cert := range state.PeerCertificates {
			chain = append(chain, cert.Raw)
		}
	}
	return chain
}

// track adds a stream to the table. It returns false if the Transport or the stream's layer is
// closed.
func (t *Transport) track(s *stream) bool {
	t.streams.mu.Lock()
	defer t.streams.mu.Unlock()
	if t.streams.closed || (s.layer != nil && s.layer.isShut()) {
		return false
	}
	t.streams.open[s] = struct{}{}
	return true
}

// Close closes the stream.
func (s *stream) Close() error {
	s.t.streams.mu.Lock()
	delete(s.t.streams.open, s)
	s.t.streams.mu.Unlock()
	return s.Conn.Close()
}

// closeStreams closes the open streams that match.
func (t *Transport) closeStreams(match func(*stream) bool) {
	var found []*stream
	t.streams.mu.Lock()
	for s := range t.streams.open {
		if match(s) {
			found = append(found, s)
		}
	}
	t.streams.mu.Unlock()
	for _, s := range found {
		_ = s.Close()
	}
}
