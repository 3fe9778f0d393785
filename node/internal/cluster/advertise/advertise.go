package advertise

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/transport"
)

// Routes describes a machine's addresses, and which of them lead to a node's peers.
type Routes struct {
	Local    []netip.Addr       // the likeliest to be reachable first
	Complete bool               // the machine has no other global address
	Peers    map[netip.Addr]int // how many other machines are reached from each local address
	Listed   []netip.Addr       // the local addresses among the join addresses
}

// unassigned holds addresses that are reserved for documentation, so they match the default routes.
var unassigned = []netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}

// Inspect reads the routes to the join addresses and to known peers. It ignores names, and sends
// no packets. If the process may not list the interfaces, the routes supply the local addresses.
func Inspect(network transport.Network, join, peers []string) Routes {
	r := Routes{Peers: map[netip.Addr]int{}}
	if n, ok := network.(interface{ LocalAddrs() ([]netip.Addr, error) }); ok {
		addrs, err := n.LocalAddrs()
		r.Local, r.Complete = slices.Clone(addrs), err == nil
	}
	listed, targets := IPs(join), IPs(slices.Concat(join, peers))
	slices.SortFunc(targets, netip.Addr.Compare)
	for _, to := range slices.Compact(targets) {
		if from, ok := r.source(network, to); ok && !slices.Contains(r.Local, to) {
			r.Peers[from]++
		}
	}
	if !r.Complete {
		for _, to := range unassigned {
			r.source(network, to)
		}
	}
	r.Listed = slices.DeleteFunc(listed, func(ip netip.Addr) bool { return !slices.Contains(r.Local, ip) })
	return r
}

// source returns the global address from which the machine reaches to, and adds it to r.Local.
func (r *Routes) source(network transport.Network, to netip.Addr) (netip.Addr, bool) {
	n, ok := network.(interface {
		SourceAddr(netip.Addr) (netip.Addr, error)
	})
	if !ok {
		return netip.Addr{}, false
	}
	from, err := n.SourceAddr(to)
	if ok = err == nil && from.IsGlobalUnicast(); ok && !slices.Contains(r.Local, from) {
		r.Local = append(r.Local, from)
	}
	return from, ok
}

// Choose returns the address to advertise, or the zero address if none is usable. current is zero
// at the start. A usable current address is replaced only by one that leads to more than twice as
// many peers, so that a node with two working addresses does not alternate between them.
func (r Routes) Choose(current netip.Addr, usable func(netip.Addr) bool) netip.Addr {
	local := slices.DeleteFunc(slices.Clone(r.Local), func(ip netip.Addr) bool { return !usable(ip) })
	if len(local) == 0 {
		return netip.Addr{}
	}
	if !slices.Contains(local, current) {
		current = local[0]
	}
	best := slices.MaxFunc(local, func(a, b netip.Addr) int { return r.Peers[a] - r.Peers[b] })
	if r.Peers[best] > 2*r.Peers[current] {
		return best
	}
	return current
}

// Lacks reports whether the machine certainly does not have a global address.
func (r Routes) Lacks(ip netip.Addr) bool {
	return r.Complete && ip.IsGlobalUnicast() && !slices.Contains(r.Local, ip)
}

// ForGossip returns the address that gossip, which cannot carry a name, spreads in place of an
// advertised name. resolved is the local answer for the name, own is where the node listens, and
// current is the previous result. An answer that other machines cannot use is ignored: many
// systems resolve their own host name to a loopback or link-local address.
func ForGossip(resolved []netip.Addr, own, current netip.Addr) netip.Addr {
	global := slices.IndexFunc(resolved, netip.Addr.IsGlobalUnicast)
	switch {
	case len(resolved) == 0 && current.IsValid():
		return current
	case slices.Contains(resolved, own):
		return own
	case slices.Contains(resolved, current):
		return current
	case global >= 0:
		return resolved[global]
	case len(resolved) > 0 && !own.IsGlobalUnicast():
		return resolved[0]
	}
	return own
}

// IP returns the IP address of a host or a host:port, or the zero address for a name.
func IP(addr string) netip.Addr {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	ip, _ := netip.ParseAddr(strings.Trim(addr, "[]"))
	return ip.Unmap()
}

// IPs returns the IP addresses in addrs, and omits the names.
func IPs(addrs []string) (ips []netip.Addr) {
	for _, addr := range addrs {
		if ip := IP(addr); ip.IsValid() {
			ips = append(ips, ip)
		}
	}
	return ips
}
