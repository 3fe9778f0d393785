package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/miwnode/miwnode/internal/platform/runqueue"
	"github.com/miwnode/miwnode/transport/internal/transportpb"
)

// dial opens a stream and performs the dialer's side of the handshake within handshakeTimeout.
// An empty want accepts any node. If owner is not nil, it owns the stream.
func (t *Transport) dial(ctx context.Context, kind Kind, addr, want string, owner *layer) (*stream, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout+t.cfg.ExtraTimeout())
	defer cancel()
	raw, err := t.cfg.Network.DialContext(ctx, addr)
	if err != nil {
		return nil, err
	}
	raw = runqueue.Wrap(raw)
	// Interrupt the handshake's I/O when ctx is done.
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Unix(1, 0)) })
	s, refused, err := t.dialHandshake(ctx, raw, kind, want, owner)
	if !stop() && s != nil {
		s, err = nil, context.Cause(ctx)
	}
	if s != nil && !t.track(s) {
		s, err = nil, ErrClosed
	}
	if s == nil {
		_ = raw.Close()
	}
	if refused != nil {
		refused.PeerAddr = addr
		t.reportRefusal(refused, raw, true)
		return nil, refused
	}
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && isTimeout(err) {
			err = fmt.Errorf("%w: %w", cause, err)
		}
		return nil, fmt.Errorf("handshake with %s: %w", addr, err)
	}
	return s, nil
}

// helloResponse is the listener's response to a Hello.
type helloResponse struct {
	conn    net.Conn // with TLS, if configured
	cert    *tls.ConnectionState
	welcome *transportpb.Welcome
}

// sendHello performs the TLS handshake, sends a Hello and reads the Welcome.
func (t *Transport) sendHello(ctx context.Context, raw net.Conn, kind Kind, self handshakeInfo) (*helloResponse, *RefusedError, error) {
	conn := raw
	var cert *tls.ConnectionState
	if t.auth != nil {
		tc := tls.Client(raw, tlsConfig(t.auth))
		if err := tc.HandshakeContext(ctx); err != nil {
			return nil, t.tlsRefusal(err, false), fmt.Errorf("TLS handshake: %w", err)
		}
		state := tc.ConnectionState()
		conn, cert = tc, &state
	}
	b, err := appendMessage(appendPreface(nil, byte(kind)), self.hello())
	if err != nil {
		return nil, nil, err
	}
	if _, err := conn.Write(b); err != nil {
		return nil, t.tlsRefusal(err, false), err
	}
	var head [prefaceSize]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = fmt.Errorf("the peer closed the connection without responding (%w): it is not a miwnode, or it is shutting down", err)
		}
		return nil, t.tlsRefusal(err, false), err
	}
	if string(head[:3]) != magic || head[4] != kindWelcome {
		return nil, &RefusedError{Refusal: RefusedBadHandshake, Reason: fmt.Sprintf("the response begins with %q: the listener is not a miwnode", head[:])}, nil
	}
	var welcome transportpb.Welcome
	if err := readMessage(conn, &welcome); err != nil {
		return nil, nil, fmt.Errorf("read welcome: %w", err)
	}
	return &helloResponse{conn, cert, &welcome}, nil, nil
}

// dialHandshake sends the Hello, checks the Welcome and sends the Verdict.
func (t *Transport) dialHandshake(ctx context.Context, raw net.Conn, kind Kind, want string, owner *layer) (*stream, *RefusedError, error) {
	self := t.self()
	r, refused, err := t.sendHello(ctx, raw, kind, self)
	if r == nil {
		return nil, refused, err
	}
	conn, cert, welcome := r.conn, r.cert, r.welcome
	peer := handshakeInfoOf(welcome.GetSelf())
	if welcome.GetRefused() != 0 {
		return nil, &RefusedError{Refusal: Refusal(welcome.GetRefused()), Reason: welcome.GetReason(), Peer: peer.id, ByPeer: true, Known: identityOf(welcome.GetKnown())}, nil
	}
	refused = t.checkPeer(kind, self, peer, cert)
	if refused == nil && want != "" && peer.id.NodeID != want {
		refused = &RefusedError{Refusal: RefusedWrongNode, Peer: peer.id, Reason: fmt.Sprintf("node %s expected node %s at %s but reached node %s",
			self.id.NodeID, want, raw.RemoteAddr(), peer.id.NodeID)}
	}
	var b []byte
	if refused != nil {
		b, err = appendMessage(nil, &transportpb.Verdict{Refused: uint32(refused.Refusal), Reason: refused.Reason, Known: knownIncarnation(refused)})
	} else {
		b, err = appendMessage(nil, nil)
	}
	if err != nil {
		return nil, refused, err
	}
	if _, err := conn.Write(b); err != nil {
		return nil, refused, fmt.Errorf("send verdict: %w", err)
	}
	if refused != nil {
		return nil, refused, nil
	}
	if err := raw.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	return &stream{Conn: conn, t: t, kind: kind, dialled: true, peer: peer.id, peerChain: chainOf(cert), self: self.id, layer: owner}, nil, nil
}
