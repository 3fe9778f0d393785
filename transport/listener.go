package transport

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
	"github.com/miwnode/miwnode/transport/internal/transportpb"
)

const (
	handshakeTimeout = 5 * time.Second // for the whole handshake, including TLS
	handshakeGrace   = time.Second     // age at which a handshake may be evicted for a newer one
	lingerTimeout    = time.Second     // time for a refused peer to read the reason
	lingerBytes      = 64 << 10

	// stalledGrace, times the number of slots, replaces handshakeGrace while stalled
	// handshakes crowd the slots. The listen backlog then drains at 10,000 connections a
	// second.
	stalledGrace = 100 * time.Microsecond
)

// pendingHandshakes holds the accepted connections that have not finished the handshake.
type pendingHandshakes struct {
	mu     sync.Mutex
	oldest list.List // of *pendingHandshake
}

type pendingHandshake struct {
	conn    net.Conn
	began   time.Time
	host    string
	started atomic.Bool   // a whole Hello or the start of a TLS record has arrived
	elem    *list.Element // nil once removed from the list
}

func (g *pendingHandshakes) begin(c net.Conn) *pendingHandshake {
	g.mu.Lock()
	defer g.mu.Unlock()
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	x := &pendingHandshake{conn: c, host: host, began: time.Now()}
	x.elem = g.oldest.PushBack(x)
	return x
}

func (g *pendingHandshakes) end(x *pendingHandshake) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if x.elem != nil {
		g.oldest.Remove(x.elem)
		x.elem = nil
	}
}

// nextToEvict returns the handshake to close when all slots are taken, and the age it must have. Called with g.mu held and a list that is not empty.
func (g *pendingHandshakes) nextToEvict() (*pendingHandshake, time.Duration) {
	var silent, busiest, oldest *pendingHandshake
	total, silents, perHost := g.oldest.Len(), 0, map[string]int{}
	for e := g.oldest.Back(); e != nil; e = e.Prev() {
		oldest = e.Value.(*pendingHandshake) // the list holds nothing else
		if !oldest.started.Load() {
			silent, silents = oldest, silents+1
		}
		if perHost[oldest.host]++; perHost[oldest.host] > total/2 {
			busiest = oldest
		}
	}
	switch short := time.Duration(total) * stalledGrace; {
	case silents > total/4:
		return silent, short
	case busiest != nil:
		return busiest, short
	}
	return oldest, handshakeGrace
}

// evict closes one handshake if its grace period is over. Otherwise it returns how long to
// wait.
func (g *pendingHandshakes) evict(slots int) (wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.oldest.Len() < slots { // one is about to be freed
		return 0
	}
	x, grace := g.nextToEvict()
	if wait = grace - time.Since(x.began); wait > 0 {
		return wait
	}
	g.oldest.Remove(x.elem)
	x.elem = nil
	_ = x.conn.Close()
	return 0
}

func (g *pendingHandshakes) closeAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for e := g.oldest.Front(); e != nil; e = e.Next() {
		_ = e.Value.(*pendingHandshake).conn.Close() // the list holds nothing else
	}
}

// accept accepts connections until Close and runs each handshake on its own goroutine. When
// all slots are taken, a new connection waits until a handshake finishes or is evicted.
func (t *Transport) accept() {
	slots := make(chan struct{}, t.limits.handshakes)
	var delay time.Duration
	for {
		c, err := t.listener.Accept()
		if err != nil {
			if t.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// Most likely out of file descriptors, which is temporary.
			delay = min(max(2*delay, 5*time.Millisecond), time.Second)
			if suppressed, ok := t.logLimit.Check("accept"); ok {
				t.log.Error("cannot accept connections", "error", err, "retry_in", delay, "suppressed", suppressed)
			}
			if !t.sleep(delay) {
				return
			}
			continue
		}
		delay = 0
		for !t.takeSlot(slots) {
			if t.ctx.Err() != nil {
				_ = c.Close()
				return
			}
		}
		g := t.handshakes.begin(runqueue.Wrap(c))
		t.tasks.Go(func() {
			s := t.acceptHandshake(g)
			t.handshakes.end(g)
			<-slots
			if s != nil {
				t.dispatch(s)
			}
		})
		if t.ctx.Err() != nil { // Close may have run before this connection was registered
			_ = c.Close()
		}
	}
}

// takeSlot tries to get a handshake slot, evicting a handshake if it can.
func (t *Transport) takeSlot(slots chan struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	default:
	}
	wait := time.NewTimer(max(t.handshakes.evict(cap(slots)), time.Millisecond))
	defer wait.Stop()
	select {
	case slots <- struct{}{}:
		return true
	case <-wait.C:
	case <-t.ctx.Done():
	}
	return false
}

// sleep waits for d and reports whether the Transport is still open.
func (t *Transport) sleep(d time.Duration) bool { return syncutil.Sleep(t.ctx, d) == nil }

// dispatch passes an established stream to the RPC server or to its layer.
func (t *Transport) dispatch(s *stream) {
	if s.kind == KindRPC {
		t.serveConn(s)
		return
	}
	s.layer.offer(s, handshakeTimeout)
}

// acceptHandshake performs the listener's side of the handshake. On failure it logs the cause,
// closes the connection and returns nil.
func (t *Transport) acceptHandshake(g *pendingHandshake) *stream {
	raw := g.conn
	s, refused, err := t.readHello(g)
	switch {
	case refused != nil:
		t.reportRefusal(refused, raw, false)
	case err != nil && t.ctx.Err() == nil:
		t.logIncompleteHandshake(err, raw)
	}
	if s == nil {
		_ = raw.Close()
	}
	return s
}

// sniffed is a connection whose first bytes were read ahead.
type sniffed struct {
	net.Conn
	head []byte
}

func (c *sniffed) Read(p []byte) (int, error) {
	if len(c.head) > 0 {
		n := copy(p, c.head)
		c.head = c.head[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// readHello performs the TLS handshake, if any, reads the preface and the Hello, and continues
// with respondToHello.
func (t *Transport) readHello(g *pendingHandshake) (*stream, *RefusedError, error) {
	raw := g.conn
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout + t.cfg.ExtraTimeout())); err != nil {
		return nil, nil, err
	}
	var head [prefaceSize]byte
	if _, err := io.ReadFull(raw, head[:1]); err != nil {
		return nil, nil, fmt.Errorf("wait for the handshake: %w", err)
	}
	isTLS := head[0] == tlsRecord
	switch {
	case isTLS && t.auth == nil:
		refusal := &RefusedError{Refusal: RefusedPlain, Reason: "the caller uses TLS, but this node does not: " + sameSecurity}
		return nil, t.sendRefusal(raw, refusal), nil
	case !isTLS && t.auth != nil && head[0] == magic[0]:
		refusal := &RefusedError{Refusal: RefusedNeedsTLS, Reason: "the caller uses plaintext, but this node requires TLS: " + sameSecurity}
		return nil, t.sendRefusal(raw, refusal), nil
	case !isTLS && head[0] != magic[0]:
		return nil, refuseUnknownProtocol(head[:1]), nil
	}
	conn := raw
	var cert *tls.ConnectionState
	if isTLS {
		g.started.Store(true)
		tc := tls.Server(&sniffed{Conn: raw, head: head[:1]}, tlsConfig(t.auth))
		if err := tc.HandshakeContext(t.ctx); err != nil {
			return nil, t.tlsRefusal(err, true), err
		}
		state := tc.ConnectionState()
		conn, cert = tc, &state
		if _, err := io.ReadFull(conn, head[:1]); err != nil {
			return nil, nil, fmt.Errorf("wait for the hello after the TLS handshake: %w", err)
		}
	}
	if _, err := io.ReadFull(conn, head[1:]); err != nil {
		return nil, nil, fmt.Errorf("read handshake: %w", err)
	}
	kind := Kind(head[4])
	switch {
	case string(head[:3]) != magic:
		return nil, refuseUnknownProtocol(head[:]), nil
	case head[3] != version:
		refusal := &RefusedError{Refusal: RefusedVersion, Reason: fmt.Sprintf("the caller uses handshake version %q, but this node supports version %q: run releases that have a version in common",
			head[3], byte(version))}
		return nil, t.sendRefusal(conn, refusal), nil
	case kind != KindGossip && kind != KindRaft && kind != KindRPC:
		refusal := &RefusedError{Refusal: RefusedVersion, Reason: fmt.Sprintf("the caller wants a stream of %s, which this node does not support", kind)}
		return nil, t.sendRefusal(conn, refusal), nil
	}
	var hello transportpb.Hello
	if err := readMessage(conn, &hello); err != nil {
		if isTimeout(err) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, nil, fmt.Errorf("read handshake: %w", err)
		}
		return nil, t.sendRefusal(conn, &RefusedError{Refusal: RefusedBadHandshake, Reason: err.Error()}), nil
	}
	g.started.Store(true)
	return t.respondToHello(raw, conn, kind, handshakeInfoOf(&hello), cert)
}

// respondToHello checks a Hello, sends the Welcome and waits for the Verdict.
func (t *Transport) respondToHello(raw, conn net.Conn, kind Kind, peer handshakeInfo, cert *tls.ConnectionState) (*stream, *RefusedError, error) {
	if peer.id.ClusterID == probeCluster {
		t.sendRefusal(conn, &RefusedError{Refusal: RefusedOtherCluster})
		return nil, nil, nil
	}
	self := t.self()
	refused := t.checkPeer(kind, self, peer, cert)
	layer := t.layerOf(kind)
	if refused == nil && kind != KindRPC && layer == nil {
		refused = &RefusedError{Refusal: RefusedNotServing, Peer: peer.id, Reason: fmt.Sprintf("%s of node %s is not running", kind, self.id.NodeID)}
	}
	if refused != nil {
		return nil, t.sendRefusal(conn, refused), nil
	}
	if err := sendWelcome(conn, kindWelcome, &transportpb.Welcome{Self: self.hello()}); err != nil {
		return nil, nil, err
	}
	var verdict transportpb.Verdict
	if err := readMessage(conn, &verdict); err != nil {
		return nil, nil, fmt.Errorf("wait for the verdict of node %s: %w", peer.id.NodeID, err)
	}
	if verdict.GetRefused() != 0 {
		return nil, &RefusedError{Refusal: Refusal(verdict.GetRefused()), Reason: verdict.GetReason(), Peer: peer.id, ByPeer: true, Known: identityOf(verdict.GetKnown())}, nil
	}
	if err := raw.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	s := &stream{Conn: conn, t: t, kind: kind, peer: peer.id, peerChain: chainOf(cert), self: self.id, layer: layer, serial: t.streams.accepted.Add(1)}
	if !t.track(s) {
		return nil, nil, ErrClosed
	}
	t.makeRoom(s)
	return s, nil, nil
}

// checkPeer performs all checks of a peer. Both ends of a stream call it.
func (t *Transport) checkPeer(kind Kind, self, peer handshakeInfo, cert *tls.ConnectionState) *RefusedError {
	if refused := compareHandshakes(self, peer); refused != nil {
		return refused
	}
	if cert != nil {
		if err := t.auth.checkName(cert.PeerCertificates[0], peer.id.NodeID, peer.id.Addr); err != nil {
			return &RefusedError{Refusal: RefusedWrongName, Reason: err.Error(), Peer: peer.id}
		}
	}
	if err := t.cfg.Admit(kind, peer.id); err != nil {
		if refused, ok := errors.AsType[*RefusedError](err); ok {
			refusal := *refused
			refusal.Peer = peer.id
			return &refusal
		}
		return &RefusedError{Refusal: RefusedNotAdmitted, Reason: err.Error(), Peer: peer.id}
	}
	outdated, refused := t.peers.observe(peer.id)
	if refused != nil {
		return refused
	}
	if outdated { // streams of the previous incarnation are dead, even if they still look open
		t.closeStreams(func(s *stream) bool { return s.peer.NodeID == peer.id.NodeID && s.peer.Boot < peer.id.Boot })
	}
	t.closeStreams(func(s *stream) bool { // so are those to an address that the process has given up
		return s.peer.NodeID == peer.id.NodeID && s.peer.Nonce == peer.id.Nonce && s.peer.Addr != peer.id.Addr && sameHost(s.RemoteAddr(), s.peer.Addr)
	})
	return nil
}

// refuseUnknownProtocol returns the refusal for a client that uses another protocol.
func refuseUnknownProtocol(head []byte) *RefusedError {
	// No response is sent, because the client would not understand it.
	return &RefusedError{Refusal: RefusedBadHandshake, Reason: fmt.Sprintf("received data begins with %q and is not a miwnode handshake", head)}
}

// sendRefusal sends the refusal and gives the peer time to read it.
func (t *Transport) sendRefusal(conn net.Conn, refused *RefusedError) *RefusedError {
	w := &transportpb.Welcome{Refused: uint32(refused.Refusal), Reason: refused.Reason}
	switch refused.Refusal {
	case RefusedNeedsTLS, RefusedPlain, RefusedVersion, RefusedBadHandshake: // do not reveal identities to an unidentified client
	default:
		w.Self, w.Known = t.self().hello(), knownIncarnation(refused)
	}
	if sendWelcome(conn, kindWelcome, w) != nil {
		return refused
	}
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the read below handles any failure
	}
	// Closing with unread data sends a reset, which could overtake the refusal.
	if conn.SetReadDeadline(time.Now().Add(lingerTimeout)) == nil {
		_, _ = io.CopyN(io.Discard, conn, lingerBytes)
	}
	return refused
}

func sendWelcome(conn net.Conn, kind byte, m *transportpb.Welcome) error {
	b, err := appendMessage(appendPreface(nil, kind), m)
	if err != nil {
		return err
	}
	_, err = conn.Write(b)
	return err
}

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) || (errors.As(err, &t) && t.Timeout())
}

// reportRefusal calls Config.Refused and logs the refusal, with rate limiting.
func (t *Transport) reportRefusal(refused *RefusedError, conn net.Conn, dialled bool) {
	if t.cfg.Refused != nil {
		t.cfg.Refused(refused)
	}
	remote := conn.RemoteAddr().String()
	host, _, err := net.SplitHostPort(remote)
	if err != nil || dialled {
		host = remote
	}
	suppressed, ok := t.logLimit.Check(fmt.Sprintf("refused %d %t %s %s", refused.Refusal, dialled, refused.Peer.NodeID, host))
	if !ok {
		return
	}
	by := "us"
	if refused.ByPeer {
		by = "peer"
	}
	direction := "incoming"
	if dialled {
		direction = "outgoing"
	}
	args := []any{
		"refusal", refused.Refusal.String(), "reason", refused.Reason, "by", by, "direction", direction,
		"local", conn.LocalAddr().String(), "remote", remote,
	}
	if refused.Peer.NodeID != "" {
		args = append(args, "peer", refused.Peer.NodeID, "peer_addr", refused.Peer.Addr)
	}
	if suppressed > 0 {
		args = append(args, "suppressed", suppressed)
	}
	t.log.Log(t.ctx, refusalLevel(refused, suppressed > 0), "stream refused", args...)
}

// refusalLevel returns the log level of a refusal. The last messages of a stopped process can arrive
// after the first of its successor, so a refusal that they can cause is a warning only if it recurs.
func refusalLevel(r *RefusedError, recurs bool) slog.Level {
	superseded := r.Refusal == RefusedOlderBoot || r.Refusal == RefusedDuplicateID && r.Peer.Boot < r.Known.Boot
	lateHandshake := superseded && !r.ByPeer
	lateResponse := r.Refusal == RefusedNotAdmitted // Config.Admit takes the predecessor to be running
	switch {
	case r.Refusal == RefusedNotServing: // expected while a node starts or stops
		return slog.LevelDebug
	case r.Refusal == RefusedWrongNode: // expected when a replica takes over the address of its predecessor
		return slog.LevelInfo
	case (lateHandshake || lateResponse) && !recurs:
		return slog.LevelInfo
	}
	return slog.LevelWarn
}

// logIncompleteHandshake logs a handshake that did not finish. Only timeouts that recur are
// warnings: port probes connect and disconnect routinely, and a replica that a deploy removes may
// leave a handshake behind.
func (t *Transport) logIncompleteHandshake(err error, conn net.Conn) {
	remote := conn.RemoteAddr().String()
	if !isTimeout(err) {
		t.log.Debug("handshake aborted", "error", err, "local", conn.LocalAddr().String(), "remote", remote)
		return
	}
	host, _, serr := net.SplitHostPort(remote)
	if serr != nil {
		host = remote
	}
	if suppressed, ok := t.logLimit.Check("slow " + host); ok {
		level := slog.LevelInfo
		if suppressed > 0 {
			level = slog.LevelWarn
		}
		t.log.Log(t.ctx, level, "handshake timed out", "limit", handshakeTimeout, "error", err, "local", conn.LocalAddr().String(), "remote", remote, "suppressed", suppressed)
	}
}
