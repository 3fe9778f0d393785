package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/platform/sockerr"
)

// DefaultPort is the port used for an address that has none.
const DefaultPort = "7400"

// Network provides a Transport with sockets and name resolution. OS returns the real network,
// and package memnet implements one in memory.
type Network interface {
	// Listen binds a stream listener and a packet socket on the same port. Port 0 selects a
	// port that is free for both.
	Listen(addr string) (net.Listener, net.PacketConn, error)
	// DialContext opens a stream to host:port.
	DialContext(ctx context.Context, addr string) (net.Conn, error)
	// Lookup resolves a host:port, a host (with DefaultPort) or "srv:NAME" to addresses of the
	// form ip:port.
	//
	// A nil error means that the answer is complete. If a part of the lookup fails, such as
	// that of one SRV target, Lookup returns the addresses that it found together with an
	// error. A caller that needs any address uses them. A caller that draws a conclusion
	// from the absence of an address must not.
	Lookup(ctx context.Context, name string) ([]string, error)
}

// OS returns the network of the operating system.
//
// Its Lookup detects a temporary failure of one address family or search domain only with Go's
// own resolver, because that of the C library does not report one. A failed query for IPv6
// addresses is no error if the name has IPv4 addresses and the machine has no IPv6 address.
func OS() Network { return osNetwork{} }

type osNetwork struct {
	resolver *net.Resolver  // nil for net.DefaultResolver
	local    localAddresser // nil for the interfaces of the machine
}

const (
	// portTries bounds the search for a port that is free for both TCP and UDP.
	portTries = 16
	// packetBuffer absorbs the gossip that arrives while the process is not scheduled.
	packetBuffer = 2 << 20
	// userTimeout closes a connection whose data is not acknowledged. The kernel's default is
	// about 15 minutes.
	userTimeout = 10 * time.Second
	// dialStagger is how long one address of a name is dialed before the next one is too.
	dialStagger = 150 * time.Millisecond
)

// keepAlive detects a dead host behind an idle connection within 25 s.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3}

func (osNetwork) Listen(addr string) (net.Listener, net.PacketConn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, nil, fmt.Errorf("bind %q: %w", addr, err)
	}
	ctx := context.Background() // binding does not block, and the resolver has its own timeout
	lc := net.ListenConfig{KeepAliveConfig: keepAlive, Control: control}
	lc.SetMultipathTCP(false) // MPTCP changes the meaning of the timeouts above
	for try := 1; ; try++ {
		l, err := lc.Listen(ctx, "tcp", addr)
		if err != nil {
			return nil, nil, bindError(addr, "tcp", err)
		}
		bound := l.Addr().(*net.TCPAddr) // always, for a "tcp" listener
		if !isUnspecified(host) && !strings.Contains(host, "%") {
			host = bound.IP.String() // a name may resolve to another address the second time
		}
		udp := net.JoinHostPort(host, strconv.Itoa(bound.Port))
		p, err := lc.ListenPacket(ctx, "udp", udp)
		if err == nil {
			// A smaller buffer is acceptable, because gossip tolerates loss.
			_ = p.(*net.UDPConn).SetReadBuffer(packetBuffer)
			return l, p, nil
		}
		_ = l.Close()
		if port != "0" || try == portTries || !sockerr.Is(err, syscall.EADDRINUSE) {
			return nil, nil, bindError(udp, "udp", err)
		}
	}
}

// bindError adds advice to the error of a failed bind.
func bindError(addr, proto string, err error) error {
	switch {
	case sockerr.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("bind %s (%s): the port is in use by another process, perhaps another miwnode: stop it or choose another bind address: %w",
			addr, proto, syscall.EADDRINUSE)
	case sockerr.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("bind %s (%s): no interface of this machine has this address: bind a local address, or bind 0.0.0.0 and advertise the external address: %w",
			addr, proto, syscall.EADDRNOTAVAIL)
	case errors.Is(err, syscall.EACCES):
		return fmt.Errorf("bind %s (%s): not allowed: choose a port from 1024 up: %w", addr, proto, syscall.EACCES)
	}
	return fmt.Errorf("bind %s (%s): %w", addr, proto, err)
}

// DialContext resolves a name with Lookup, and uses the first of its addresses that connects.
func (n osNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: keepAlive, Control: control}
	d.SetMultipathTCP(false)
	if host, _, err := net.SplitHostPort(addr); err != nil || host == "" || net.ParseIP(host) != nil {
		return d.DialContext(ctx, "tcp", addr)
	}
	addrs, err := n.Lookup(ctx, addr)
	if len(addrs) == 0 { // a partial answer is enough
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return dialAny(ctx, &d, addrs)
}

// dialAny dials the next address whenever one has failed or has taken dialStagger. It returns the
// first connection, or else the error of the first address.
func dialAny(ctx context.Context, d *net.Dialer, addrs []string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, errs := make([]net.Conn, len(addrs)), make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		done := make(chan struct{})
		wg.Go(func() {
			defer close(done)
			if conns[i], errs[i] = d.DialContext(ctx, "tcp", addr); errs[i] == nil {
				cancel()
			}
		})
		select {
		case <-done:
		case <-time.After(dialStagger):
		}
	}
	wg.Wait()
	first := cmp.Or(conns...)
	if first == nil {
		return nil, errs[0]
	}
	for _, c := range conns {
		if c != nil && c != first {
			_ = c.Close()
		}
	}
	return first, nil
}

// splitHostPort splits host:port. If s has no port, it returns the given one.
func splitHostPort(s, port string) (string, string, error) {
	if s == "" {
		return "", "", errors.New("empty address")
	}
	if ip, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil && !strings.Contains(s, "]:") { // a zone would take in the port
		return ip.Unmap().String(), port, nil
	}
	if !strings.Contains(s, ":") {
		return s, port, nil
	}
	host, p, err := net.SplitHostPort(s)
	if err != nil {
		return "", "", err
	}
	if host == "" {
		return "", "", fmt.Errorf("address %q has no host", s)
	}
	if _, err := strconv.ParseUint(p, 10, 16); err != nil {
		return "", "", fmt.Errorf("port %q is not a number up to 65535", p)
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String() // addresses are compared as text
	}
	return host, p, nil
}

// isUnspecified reports whether host means all addresses of the machine.
func isUnspecified(host string) bool {
	if host == "" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsUnspecified()
}
