package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"
)

// packetQueue is the number of packets that may wait for memberlist.
const packetQueue = 256

// gossipLayer is a memberlist transport. Packets use the UDP socket, and streams go through
// the handshake.
type gossipLayer struct {
	layer   *layer
	packets chan *memberlist.Packet
}

var _ memberlist.NodeAwareTransport = (*gossipLayer)(nil)

// Gossip returns a transport for memberlist. It can be shut down and created again; each call
// closes the previous one. Packets that arrive while there is none are dropped. Memberlist must have
// compression off, and must encrypt exactly if the Transport has a secret or a gossip key.
func (t *Transport) Gossip() memberlist.NodeAwareTransport {
	g := &gossipLayer{layer: t.newLayer(KindGossip), packets: make(chan *memberlist.Packet, packetQueue)}
	t.gossip.Store(g)
	return g
}

// readPackets passes packets to the current gossip layer until Close.
func (t *Transport) readPackets() {
	buf := make([]byte, 64<<10)
	encrypted := len(t.cfg.gossipKeys()) > 0 // a reload can replace the keys, but not remove them
	var delay time.Duration
	for {
		n, from, err := t.packets.ReadFrom(buf)
		if err != nil {
			if t.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			delay = min(max(2*delay, time.Millisecond), time.Second)
			if suppressed, ok := t.logLimit.Check("packets"); ok {
				t.log.Error("cannot read packets", "error", err, "retry_in", delay, "suppressed", suppressed)
			}
			if !t.sleep(delay) {
				return
			}
			continue
		}
		delay = 0
		g := t.gossip.Load()
		if g == nil || n == 0 || !acceptsPacket(buf[:n], encrypted) {
			continue
		}
		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), From: from, Timestamp: time.Now()}
		select {
		case g.packets <- p:
		case <-g.layer.done:
		}
	}
}

// FinalAdvertiseAddr implements memberlist.Transport. An address configured in memberlist
// takes precedence. A port without an address is ignored, because memberlist has a default
// port. A name that does not resolve is retried until the Transport closes.
func (g *gossipLayer) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	t := g.layer.t
	host, p, err := net.SplitHostPort(t.AdvertiseAddr())
	if err != nil {
		return nil, 0, fmt.Errorf("advertised address: %w", err)
	}
	if ip != "" {
		host = ip
	}
	if ip == "" || port <= 0 {
		if port, err = strconv.Atoi(p); err != nil {
			return nil, 0, fmt.Errorf("advertised port: %w", err)
		}
	}
	for {
		at, err := g.resolve(net.JoinHostPort(host, strconv.Itoa(port)))
		if err == nil {
			return at.Addr().AsSlice(), port, nil
		}
		if suppressed, ok := t.logLimit.Check("advertise"); ok {
			t.log.Warn("the advertised name does not resolve, retrying", "name", host, "error", err, "suppressed", suppressed)
		}
		if !t.sleep(time.Second) {
			return nil, 0, fmt.Errorf("advertised address: %w", err)
		}
	}
}

// resolve returns the ip:port of addr, which rarely needs a lookup.
func (g *gossipLayer) resolve(addr string) (netip.AddrPort, error) {
	if at, err := netip.ParseAddrPort(addr); err == nil {
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port()), nil
	}
	ctx, cancel := context.WithTimeout(g.layer.t.ctx, handshakeTimeout)
	defer cancel()
	addrs, err := g.layer.t.cfg.Network.Lookup(ctx, addr)
	if len(addrs) == 0 { // a partial answer is enough
		return netip.AddrPort{}, cmp.Or(err, fmt.Errorf("%s has no address", addr))
	}
	return netip.ParseAddrPort(addrs[0])
}

// WriteTo implements memberlist.Transport.
func (g *gossipLayer) WriteTo(b []byte, addr string) (time.Time, error) {
	if g.layer.isShut() {
		return time.Time{}, ErrClosed
	}
	at, err := g.resolve(g.withZone(addr))
	if err != nil {
		return time.Time{}, err
	}
	switch p := g.layer.t.packets.(type) {
	case *net.UDPConn:
		_, err = p.WriteToUDPAddrPort(b, at)
	default:
		_, err = p.WriteTo(b, net.UDPAddrFromAddrPort(at))
	}
	return time.Now(), err
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (g *gossipLayer) WriteToAddress(b []byte, addr memberlist.Address) (time.Time, error) {
	return g.WriteTo(b, addr.Addr)
}

// PacketCh implements memberlist.Transport.
func (g *gossipLayer) PacketCh() <-chan *memberlist.Packet { return g.packets }

// StreamCh implements memberlist.Transport.
func (g *gossipLayer) StreamCh() <-chan net.Conn { return g.layer.accepted }

// DialTimeout implements memberlist.Transport.
func (g *gossipLayer) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return g.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport. If addr has a name, the peer
// must have that node ID.
func (g *gossipLayer) DialAddressTimeout(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if g.layer.isShut() {
		return nil, ErrClosed
	}
	ctx, cancel := context.WithTimeout(g.layer.t.ctx, cmp.Or(timeout, handshakeTimeout))
	defer cancel()
	return g.layer.dial(ctx, g.withZone(addr.Addr), addr.Name)
}

// withZone adds this node's IPv6 zone to a link-local address, because memberlist has no zones.
func (g *gossipLayer) withZone(addr string) string {
	at, err := netip.ParseAddrPort(addr)
	if err != nil || !at.Addr().IsLinkLocalUnicast() {
		return addr
	}
	own, _ := netip.ParseAddrPort(g.layer.t.AdvertiseAddr())
	return netip.AddrPortFrom(at.Addr().WithZone(own.Addr().Zone()), at.Port()).String()
}

// Shutdown implements memberlist.Transport.
func (g *gossipLayer) Shutdown() error {
	g.layer.close()
	return nil
}
