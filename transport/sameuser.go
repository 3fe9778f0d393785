package transport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/platform/sockowner"
	"github.com/miwnode/miwnode/transport/internal/transportpb"
)

// sameUserNetwork is a loopback network on which every peer's socket must belong to one user, or to root.
// The kernel reports the owner, so peers need not cooperate.
type sameUserNetwork struct {
	Network
	uids             []uint32 // the user, and root
	streams, packets bool     // what is checked
	log              *slog.Logger
	logLimit         loglimit.Limiter
}

// restrictedNetwork returns c.Network with the checks that c.SameUser asks for.
func (c Config) restrictedNetwork() Network {
	streams, packets := c.TLS == nil && c.Secret == nil, len(c.gossipKeys()) == 0
	if !c.SameUser || !streams && !packets {
		return c.Network
	}
	return &sameUserNetwork{Network: c.Network, uids: sockowner.TrustedUsers(), streams: streams, packets: packets, log: c.Logger}
}

// check returns nil if the socket at remote belongs to the user or to root, and a
// *RefusedError if it belongs to another.
func (n *sameUserNetwork) check(local, remote net.Addr) error {
	uid, err := sockowner.Peer(local, remote)
	switch {
	case errors.Is(err, sockowner.ErrNotFound), errors.Is(err, sockowner.ErrNotAccepted):
		return err
	case err != nil:
		err = fmt.Errorf("cannot tell which user owns %s: %w; use a secret (--secret-file), or --insecure", remote, err)
	case slices.Contains(n.uids, uid):
		return nil
	default:
		err = &RefusedError{Refusal: RefusedNotAdmitted, PeerAddr: remote.String(), Reason: fmt.Sprintf(
			"a node of uid %d does not talk to another user (uid %d): run all nodes as one user, or give them a secret (--secret-file)", n.uids[0], uid)}
	}
	if suppressed, ok := n.logLimit.Check(fmt.Sprint(local.Network(), uid)); ok {
		n.log.Warn("peer refused", "network", local.Network(), "error", err, "suppressed", suppressed)
	}
	return err
}

func (n *sameUserNetwork) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, p, err := n.Network.Listen(addr)
	if err != nil {
		return nil, nil, err
	}
	if _, err := sockowner.Peer(p.LocalAddr(), p.LocalAddr()); err != nil && !errors.Is(err, sockowner.ErrUnmapped) {
		err = fmt.Errorf("cannot keep other users off %s, because socket owners cannot be looked up: %w; use a secret (--secret-file), or --insecure", addr, err)
		return nil, nil, errors.Join(err, l.Close(), p.Close())
	}
	if n.streams {
		l = sameUserListener{l, n}
	}
	if n.packets {
		p = sameUserPacketConn{p, n}
	}
	return l, p, nil
}

// DialContext sends nothing before the peer has accepted and its user is known.
func (n *sameUserNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	return n.dial(ctx, ctx, addr)
}

// dialWithin bounds the TCP connect by timeout. The wait for a slow peer to accept,
// which only a sameUserNetwork has, is bounded by ctx alone.
func dialWithin(ctx context.Context, network Network, addr string, timeout time.Duration) (net.Conn, error) {
	connecting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if n, ok := network.(*sameUserNetwork); ok {
		return n.dial(ctx, connecting, addr)
	}
	return network.DialContext(connecting, addr)
}

func (n *sameUserNetwork) dial(ctx, connecting context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(connecting, addr)
	if err != nil || !n.streams {
		return conn, err
	}
	for wait := 100 * time.Microsecond; ; wait = min(2*wait, 20*time.Millisecond) {
		err := n.check(conn.LocalAddr(), conn.RemoteAddr())
		if err == nil {
			return conn, nil
		}
		if errors.Is(err, sockowner.ErrNotAccepted) {
			select {
			case <-time.After(wait):
				continue
			case <-ctx.Done():
				err = fmt.Errorf("%w: %w", err, context.Cause(ctx))
			}
		}
		_ = conn.Close()
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}
}

type sameUserListener struct {
	net.Listener
	network *sameUserNetwork
}

// Accept closes the connections of other users without reading from them.
func (l sameUserListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if err = l.network.check(conn.LocalAddr(), conn.RemoteAddr()); err == nil {
			return conn, nil
		}
		if refused, ok := errors.AsType[*RefusedError](err); ok {
			// This fits into the empty send buffer, so it does not block.
			_ = sendWelcome(conn, kindWelcome, &transportpb.Welcome{Refused: uint32(refused.Refusal), Reason: refused.Reason})
		}
		_ = conn.Close()
	}
}

// sameUserPacketConn drops packets from and to other users. A local process can
// forge a packet's source address, so the second half matters as well: gossip
// ignores packets without the cluster ID, and every packet reveals it.
type sameUserPacketConn struct {
	net.PacketConn
	network *sameUserNetwork
}

func (c sameUserPacketConn) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := c.PacketConn.ReadFrom(b)
		if err != nil || c.network.check(c.LocalAddr(), from) == nil {
			return n, from, err
		}
	}
}

func (c sameUserPacketConn) WriteTo(b []byte, to net.Addr) (int, error) {
	if c.network.check(c.LocalAddr(), to) != nil {
		return len(b), nil // lost, like a packet to a closed port
	}
	return c.PacketConn.WriteTo(b, to)
}
