package transport

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/transport/transportpb"
)

const (
	handshakeTimeout = 5 * time.Second // for a whole greeting, TLS included
	handshakeGrace   = time.Second     // after which a greeting yields its place to a newer one
	lingerTimeout    = time.Second     // for a refused peer to read why
	lingerBytes      = 64 << 10

	// stalledGrace, times the number of slots, replaces greetGrace while stalled handshakes crowd the slots. The listen backlog then drains at
	// 10,000 connections a second.
	stalledGrace = 100 * time.Microsecond
)

// greetings are the accepted connections that have not said yet who they are.
type pendingHandshakes struct {
	mu     sync.Mutex
	oldest list.List // of *greeting
}

type pendingHandshake struct {
	conn    net.Conn
	began   time.Time
	host    string
	started atomic.Bool   // a whole Hello or the start of a TLS record has arrived
	elem    *list.Element // nil: gave up its place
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

// evict closes a handshake if one has had its grace; else it tells how long that takes.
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

// accept takes connections until Close. Each is greeted on a goroutine of its own; when all slots are taken, a new one waits until one ends or
// is evicted.
func (t *Transport) accept() {
	slots := make(chan struct{}, t.limits.handshakes)
	var delay time.Duration
	for {
		c, err := t.listener.Accept()
		if err != nil {
			if t.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// Out of file handles, most likely: they come back when others close theirs.
			delay = min(max(2*delay, 5*time.Millisecond), time.Second)
			if suppressed, ok := t.logLimit.allow("accept"); ok {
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
		g := t.handshakes.begin(c)
		t.tasks.Go(func() {
			s := t.acceptHandshake(g)
			t.handshakes.end(g)
			<-slots
			if s != nil {
				t.dispatch(s)
			}
		})
		if t.ctx.Err() != nil { // Close may have looked before this one was there
			_ = c.Close()
		}
	}
}

// takeSlot waits for a free place, making one where it may.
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

// sleep waits and tells whether the Transport is still open.
func (t *Transport) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-t.ctx.Done():
		return false
	}
}

// hand gives a greeted stream to whom it is for.
func (t *Transport) dispatch(s *stream) {
	if s.kind == KindRPC {
		t.serveConn(s)
		return
	}
	s.layer.offer(s, handshakeTimeout)
}

// greet does the listening half of a greeting. It returns nil if nothing came of it; then the connection is closed and a line logged.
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

func (t *Transport) readHello(g *pendingHandshake) (*stream, *RefusedError, error) {
	raw := g.conn
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, nil, err
	}
	var head [prefaceSize]byte
	if _, err := io.ReadFull(raw, head[:1]); err != nil {
		return nil, nil, fmt.Errorf("wait for a greeting: %w", err)
	}
	isTLS := head[0] == tlsRecord
	switch {
	case isTLS && t.auth == nil:
		refusal := &RefusedError{Refusal: RefusedPlain, Reason: "the caller speaks TLS, this node has none: " + sameSecurity}
		return nil, t.sendRefusal(raw, refusal), nil
	case !isTLS && t.auth != nil && head[0] == magic[0]:
		refusal := &RefusedError{Refusal: RefusedNeedsTLS, Reason: "the caller speaks plain, this node needs TLS: " + sameSecurity}
		return nil, t.sendRefusal(raw, refusal), nil
	case !isTLS && head[0] != magic[0]:
		return nil, t.refuseUnknownProtocol(raw, head[:1]), nil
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
			return nil, nil, fmt.Errorf("wait for a greeting after the TLS handshake: %w", err)
		}
	}
	if _, err := io.ReadFull(conn, head[1:]); err != nil {
		return nil, nil, fmt.Errorf("read greeting: %w", err)
	}
	kind := Kind(head[4])
	switch {
	case string(head[:3]) != magic:
		return nil, t.refuseUnknownProtocol(conn, head[:]), nil
	case head[3] != version:
		refusal := &RefusedError{Refusal: RefusedVersion, Reason: fmt.Sprintf("the caller greets in version %q, this node knows version %q: run releases that know a common one",
			head[3], byte(version))}
		return nil, t.sendRefusal(conn, refusal), nil
	case kind != KindGossip && kind != KindRaft && kind != KindRPC:
		refusal := &RefusedError{Refusal: RefusedVersion, Reason: fmt.Sprintf("the caller wants a stream of %s, which this node does not know", kind)}
		return nil, t.sendRefusal(conn, refusal), nil
	}
	var hello transportpb.Hello
	if err := readMessage(conn, &hello); err != nil {
		if isTimeout(err) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, nil, fmt.Errorf("read greeting: %w", err)
		}
		return nil, t.sendRefusal(conn, &RefusedError{Refusal: RefusedBadHandshake, Reason: err.Error()}), nil
	}
	g.started.Store(true)
	return t.respondToHello(raw, conn, kind, handshakeInfoOf(&hello), cert)
}

// answer checks a Hello, sends the Welcome and waits for the Verdict.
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
	s := &stream{Conn: conn, t: t, kind: kind, peer: peer.id, peerCert: leafOf(cert), self: self.id, layer: layer, serial: t.streams.accepted.Add(1)}
	if !t.track(s) {
		return nil, nil, ErrClosed
	}
	t.makeRoom(s)
	return s, nil, nil
}

// judge makes all checks of a peer, at either end of a stream.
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
	if outdated { // what the former life had open is dead, whatever its host says
		t.closeStreams(func(s *stream) bool { return s.peer.NodeID == peer.id.NodeID && s.peer.Boot < peer.id.Boot })
	}
	return nil
}

// garbage refuses what is no greeting at all.
func (t *Transport) refuseUnknownProtocol(conn net.Conn, head []byte) *RefusedError {
	// Closing without an answer is all a stranger's protocol understands.
	return &RefusedError{Refusal: RefusedBadHandshake, Reason: fmt.Sprintf("what arrived begins with %q and is no greeting of a miwnode", head)}
}

// sendRefusal tells the peer why and gives it time to read that.
func (t *Transport) sendRefusal(conn net.Conn, refused *RefusedError) *RefusedError {
	w := &transportpb.Welcome{Refused: uint32(refused.Refusal), Reason: refused.Reason}
	switch refused.Refusal {
	case RefusedNeedsTLS, RefusedPlain, RefusedVersion, RefusedBadHandshake: // a stranger learns no names
	default:
		w.Self, w.Known = t.self().hello(), knownIncarnation(refused)
	}
	if sendWelcome(conn, kindWelcome, w) != nil {
		return refused
	}
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the lingering below copes with all that can go wrong here
	}
	// A close with unread bytes would be a reset, and could overtake the reason.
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

// tellRefusal makes a refusal known, at whichever end this is.
func (t *Transport) reportRefusal(refused *RefusedError, conn net.Conn, dialled bool) {
	if t.cfg.Refused != nil {
		t.cfg.Refused(refused)
	}
	t.logRefusal(refused, conn, dialled)
}

// logRefusal writes the one line about a refusal, at whichever end this is.
func (t *Transport) logRefusal(refused *RefusedError, conn net.Conn, dialled bool) {
	remote := conn.RemoteAddr().String()
	host, _, err := net.SplitHostPort(remote)
	if err != nil || dialled {
		host = remote
	}
	suppressed, ok := t.logLimit.allow(fmt.Sprintf("refused %d %t %s %s", refused.Refusal, dialled, refused.Peer.NodeID, host))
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
	if refused.Refusal == RefusedNotServing { // a node that starts or stops: no fault of anybody
		t.log.Debug("stream refused", args...)
		return
	}
	t.log.Warn("stream refused", args...)
}

// logBroken writes a line about a greeting that ended before its end. A probe that connects and leaves is not worth one.
func (t *Transport) logIncompleteHandshake(err error, conn net.Conn) {
	remote := conn.RemoteAddr().String()
	if !isTimeout(err) {
		t.log.Debug("greeting ended early", "error", err, "local", conn.LocalAddr().String(), "remote", remote)
		return
	}
	host, _, serr := net.SplitHostPort(remote)
	if serr != nil {
		host = remote
	}
	if suppressed, ok := t.logLimit.allow("slow " + host); ok {
		t.log.Warn("greeting not finished in time", "limit", handshakeTimeout, "error", err, "local", conn.LocalAddr().String(), "remote", remote, "suppressed", suppressed)
	}
}
