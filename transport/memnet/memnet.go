package memnet

import (
	"fmt"
	"math"
	"net/netip"
	"sync"
	"time"
)

// Options holds the fixed properties of a network. A zero field selects its default.
type Options struct {
	// Delay and Jitter set the default latency of a link to Delay plus up to Jitter. Both
	// default to 200 µs. A negative Delay means no delay.
	Delay, Jitter time.Duration
	// UserTimeout is how long data may stay unacknowledged before the connection times out,
	// like TCP_USER_TIMEOUT. Default 10 s.
	UserTimeout time.Duration
	// KeepAlive is how long the link of an idle connection may stay cut before the connection
	// times out, as with keep-alive probes. Default 30 s.
	KeepAlive time.Duration
	// Retransmit is the first retransmission timeout. It doubles with each attempt, up to one
	// second. Default 200 ms.
	Retransmit time.Duration
	// Window is the number of unread bytes per direction at which writers block. Default 256
	// KiB.
	Window int
	// PacketQueue is the number of packets that may wait on a socket or on a paused sender.
	// Further packets are dropped. Default 256.
	PacketQueue int

	_ struct{}
}

func (o Options) withDefaults() Options {
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	if o.Delay == 0 && o.Jitter == 0 {
		o.Jitter = 200 * time.Microsecond
	}
	def(&o.Delay, 200*time.Microsecond)
	o.Delay = max(o.Delay, 0)
	def(&o.UserTimeout, 10*time.Second)
	def(&o.KeepAlive, 30*time.Second)
	def(&o.Retransmit, 200*time.Millisecond)
	if o.Window <= 0 {
		o.Window = 256 << 10
	}
	if o.PacketQueue <= 0 {
		o.PacketQueue = 256
	}
	return o
}

// instant is a time on the network's clock. It is never 0, so that 0 can mean unset.
type instant time.Duration

const never instant = math.MaxInt64

// Net is an in-memory network of hosts. It is safe for concurrent use.
type Net struct {
	seed  uint64
	opts  Options
	start time.Time

	mu     sync.Mutex // guards the fields below and all hosts, links and endpoints; never held while waiting
	hosts  map[string]*machine
	byIP   map[netip.Addr]*machine
	links  map[linkKey]*link
	names  map[string][]string
	lastIP uint32
	def    linkQuality
	stats  Stats
	closed bool
}

// machine is the part of a host that survives a crash: its name, address and faults. Each
// incarnation on it is a Host.
type machine struct {
	name     string
	ip       netip.Addr
	paused   bool
	isolated bool
	current  *Host
	lastPort uint16
}

// New returns an empty network whose jitter and loss are derived from seed. Only the first
// Options is used.
func New(seed uint64, opts ...Options) *Net {
	var o Options
	if len(opts) > 0 {
		o = opts[0]
	}
	o = o.withDefaults()
	return &Net{
		seed:  seed,
		opts:  o,
		start: time.Now(),
		hosts: map[string]*machine{},
		byIP:  map[netip.Addr]*machine{},
		links: map[linkKey]*link{},
		names: map[string][]string{},
		def:   linkQuality{delay: o.Delay, jitter: o.Jitter},
	}
}

func (n *Net) now() instant { return instant(time.Since(n.start)) + 1 }

func (n *Net) instantOf(t time.Time) instant {
	if t.IsZero() {
		return never
	}
	return instant(t.Sub(n.start)) + 1
}

// Host returns the current incarnation of the named host, creating it on first use. A name
// that is an IP address becomes the host's address; other hosts get 10.0.0.1, 10.0.0.2, … in
// order of first use. After Crash, Host returns a new incarnation.
func (n *Net) Host(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.machine(name)
	if p.current == nil {
		p.current = newHost(n, p)
		if n.closed {
			p.current.down = true
			close(p.current.downCh)
		}
	}
	return p.current
}

// machine finds a machine by name or address, or creates it. Called with n.mu held.
func (n *Net) machine(name string) *machine {
	if name == "" {
		panic("memnet: host without a name")
	}
	if p := n.hosts[name]; p != nil {
		return p
	}
	ip, err := netip.ParseAddr(name)
	if err == nil {
		if p := n.byIP[ip]; p != nil {
			return p
		}
	} else {
		for {
			n.lastIP++
			ip = netip.AddrFrom4([4]byte{10, byte(n.lastIP >> 16), byte(n.lastIP >> 8), byte(n.lastIP)})
			if n.byIP[ip] == nil {
				break
			}
		}
	}
	p := &machine{name: name, ip: ip, lastPort: 30000}
	n.hosts[name] = p
	n.byIP[ip] = p
	return p
}

// SetAddr changes the IP address that host binds and dials from. Open connections are not
// affected, and what is bound to an unspecified address receives at the new one.
func (n *Net) SetAddr(host, ip string) {
	a, err := netip.ParseAddr(ip)
	if err != nil {
		panic(fmt.Sprintf("memnet: address of %s: %v", host, err))
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.machine(host)
	if q := n.byIP[a]; q != nil && q != p {
		panic(fmt.Sprintf("memnet: address %s belongs to %s", ip, q.name))
	}
	delete(n.byIP, p.ip)
	p.ip = a
	n.byIP[a] = p
	if h := p.current; h != nil {
		for _, l := range h.listeners {
			if at := netip.AddrPortFrom(a, l.at.Port()); l.anyIP && h.sockets[l.at] != nil {
				h.listeners[at], h.sockets[at] = l, h.sockets[l.at]
			}
		}
	}
}

// SetName makes Lookup resolve name to addrs: IP addresses for a DNS name, or host:port pairs
// for "srv:NAME". Without addrs, it removes the name.
func (n *Net) SetName(name string, addrs ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(addrs) == 0 {
		delete(n.names, name)
		return
	}
	n.names[name] = append([]string(nil), addrs...)
}

// Crash stops the current incarnation of host immediately. Its connections are reset, its
// listeners close, packets to it are dropped, and every call on it fails. Crash also ends a
// pause. Host then returns the next incarnation.
//
// Crash models the death of a process: the machine still refuses connections. To model a
// machine that stops responding, call Isolate first.
func (n *Net) Crash(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.machine(host)
	p.paused = false
	if p.current != nil {
		p.current.crash()
		p.current = nil
	}
}

// Close crashes all hosts, so that no operation stays blocked on the network.
func (n *Net) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, p := range n.hosts {
		p.paused = false
		if p.current != nil {
			p.current.crash()
		}
	}
}
