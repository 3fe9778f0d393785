package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"
)

// Loopback is a Network on the loopback interface that needs no privileges. Each node binds
// its own address in 127.0.0.0/8 and advertises a second one, on which this process listens as
// a proxy. All traffic between nodes passes through the proxy, which cuts, delays and drops
// each direction independently.
//
// The sender of a packet is identified by its source address. The kernel gives every stream
// the source 127.0.0.1, so a stream's sender is identified by the process that owns the
// socket. Unlike on a real network, connecting across a cut succeeds, although no data passes.
type Loopback struct {
	nodes []string
	block [2]byte // the network uses 127.a.b.0/24
	port  uint16
	owner func(stream, to netip.AddrPort) (node string)

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	links     map[[2]string]*link // by sender and receiver; immutable
	listeners []*proxyListener    // one per node; immutable once they are open, because delayed packets outlive Close

	mu      sync.Mutex
	streams map[*net.TCPConn]struct{} // guarded by mu; open connections
}

// proxyListener receives the traffic sent to one node's advertised address.
type proxyListener struct {
	node    string
	listen  *net.TCPListener
	packets *net.UDPConn
}

// NewLoopback creates the network for the cluster whose directory is dir.
func NewLoopback(nodes []string, dir string) (*Loopback, error) {
	if err := tracesAvailable(); err != nil {
		return nil, fmt.Errorf("loopback: %w", err)
	}
	return newLoopback(nodes, socketOwners(dir))
}

func newLoopback(nodes []string, owner func(stream, to netip.AddrPort) string) (*Loopback, error) {
	const most = 100
	if len(nodes) > most {
		return nil, fmt.Errorf("loopback: %d nodes exceed the limit of %d", len(nodes), most)
	}
	l := &Loopback{nodes: nodes, owner: owner, links: map[[2]string]*link{}, streams: map[*net.TCPConn]struct{}{}}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	for _, from := range nodes {
		for _, to := range nodes {
			l.links[[2]string{from, to}] = newLink()
		}
	}
	var err error
	for range 20 { // another process may be using the addresses
		l.block, l.port = [2]byte{byte(1 + rand.IntN(254)), byte(rand.IntN(256))}, uint16(20000+rand.IntN(10000))
		if err = l.open(); err == nil {
			for _, pl := range l.listeners {
				l.wg.Go(func() { l.accept(pl) })
				l.wg.Go(func() { l.receive(pl) })
			}
			return l, nil
		}
		l.closeListeners()
		l.listeners = nil
	}
	l.cancel()
	return nil, fmt.Errorf("loopback: %w", err)
}

// open opens all listeners, and checks that the nodes' bind addresses are free.
func (l *Loopback) open() error {
	for _, n := range l.nodes {
		at := net.TCPAddrFromAddrPort(l.bindAddr(n))
		probe, err := net.ListenTCP("tcp", at)
		if err != nil {
			return err
		}
		probe.Close()
		pl := &proxyListener{node: n}
		l.listeners = append(l.listeners, pl)
		if pl.listen, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(l.advertiseAddr(n))); err != nil {
			return err
		}
		if pl.packets, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(l.advertiseAddr(n))); err != nil {
			return err
		}
	}
	return nil
}

func (l *Loopback) closeListeners() {
	for _, pl := range l.listeners {
		if pl.listen != nil {
			pl.listen.Close()
		}
		if pl.packets != nil {
			pl.packets.Close()
		}
	}
}

// The first host numbers of the bind addresses and of the advertised addresses.
const (
	bindHosts      = 1
	advertiseHosts = 101
)

func (l *Loopback) at(node string, first int) netip.AddrPort {
	for i, n := range l.nodes {
		if n == node {
			return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, l.block[0], l.block[1], byte(first + i)}), l.port)
		}
	}
	return netip.AddrPort{}
}

func (l *Loopback) bindAddr(node string) netip.AddrPort      { return l.at(node, bindHosts) }
func (l *Loopback) advertiseAddr(node string) netip.AddrPort { return l.at(node, advertiseHosts) }

// Name implements Network.
func (l *Loopback) Name() string { return "loopback" }

// Can implements Network.
func (l *Loopback) Can(v Verb) error {
	if v == VerbAddress {
		return errors.New("addresses cannot change on the loopback network")
	}
	return nil
}

// Cut implements Network.
func (l *Loopback) Cut(from, to string) error {
	l.links[[2]string{from, to}].cut()
	return nil
}

// Mend implements Network.
func (l *Loopback) Mend(from, to string) error {
	l.links[[2]string{from, to}].mend()
	return nil
}

// Shape implements Network.
func (l *Loopback) Shape(from, to string, delay, jitter time.Duration, loss float64) error {
	l.links[[2]string{from, to}].shape(delay, jitter, loss)
	return nil
}

func (l *Loopback) address(node string) string { return l.advertiseAddr(node).String() }

func (l *Loopback) flags(node string) []string {
	return []string{"--bind", l.bindAddr(node).String(), "--advertise", l.advertiseAddr(node).String()}
}

func (l *Loopback) exec(string) []string { return nil }

// Close implements Network. It resets all connections.
func (l *Loopback) Close() {
	l.cancel()
	l.closeListeners()
	l.mu.Lock()
	for c := range l.streams {
		reset(c)
	}
	l.mu.Unlock()
	l.wg.Wait()
}

// receive forwards the packets sent to one node.
func (l *Loopback) receive(pl *proxyListener) {
	senders := map[netip.AddrPort]string{}
	for _, n := range l.nodes {
		senders[l.bindAddr(n)] = n
	}
	to := l.bindAddr(pl.node)
	buf := make([]byte, 64<<10)
	for {
		n, from, err := pl.packets.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		sender, ok := senders[netip.AddrPortFrom(from.Addr().Unmap(), from.Port())]
		if err != nil || !ok {
			continue // ignore errors caused by a node that is down, and unknown senders
		}
		lag, lost := l.links[[2]string{sender, pl.node}].packetDelay()
		if lost {
			continue
		}
		packet := append([]byte(nil), buf[:n]...)
		// Send from the sender's advertised address, which the receiver knows.
		send := func() { _, _ = l.listenerOf(sender).packets.WriteToUDPAddrPort(packet, to) }
		if lag == 0 {
			send()
			continue
		}
		time.AfterFunc(lag, send)
	}
}

func (l *Loopback) listenerOf(node string) *proxyListener {
	for i, n := range l.nodes {
		if n == node {
			return l.listeners[i]
		}
	}
	panic("no such node: " + node)
}

// accept accepts the connections to one node.
func (l *Loopback) accept(pl *proxyListener) {
	for {
		c, err := pl.listen.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		if l.track(c) {
			l.wg.Go(func() {
				defer l.untrack(c)
				l.connect(c, pl.node)
			})
		}
	}
}

// track registers an open connection. If the network is closed, it closes c and returns false.
func (l *Loopback) track(c *net.TCPConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		c.Close()
		return false
	}
	l.streams[c] = struct{}{}
	return true
}

func (l *Loopback) untrack(c *net.TCPConn) {
	c.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.streams, c)
}

// connectTimeout is how long the proxy holds a new connection across a cut. It exceeds the
// nodes' dial timeout.
const connectTimeout = 15 * time.Second

// connect relays a connection to a node until both directions have ended.
func (l *Loopback) connect(client *net.TCPConn, to string) {
	from := l.owner(netip.MustParseAddrPort(client.RemoteAddr().String()), l.advertiseAddr(to))
	there, back := l.links[[2]string{from, to}], l.links[[2]string{to, from}]
	if there == nil {
		return // the sender has exited, or is not a node
	}
	ctx, cancel := context.WithTimeout(l.ctx, connectTimeout)
	defer cancel()
	if !there.wait(ctx) || !back.wait(ctx) {
		return
	}
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", l.bindAddr(to).String())
	if err != nil {
		reset(client) // as the host of a stopped node would
		return
	}
	server := raw.(*net.TCPConn)
	if !l.track(server) {
		return
	}
	defer l.untrack(server)
	var both sync.WaitGroup
	both.Go(func() { relay(l.ctx, client, server, there, back) })
	both.Go(func() { relay(l.ctx, server, client, back, there) })
	both.Wait()
}
