package transport

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
)

// localAddresser is implemented by networks that can list the local addresses behind an
// unspecified bind address.
type localAddresser interface {
	LocalAddrs() ([]netip.Addr, error)
}

// hostOnlyInterface matches the interfaces that container and VM managers create. Their addresses
// are often the same on every machine.
var hostOnlyInterface = regexp.MustCompile(`^(docker|podman|cni|virbr|lx[cd]br|incusbr|vboxnet|kube-ipvs|br-[0-9a-f]{12}$)`)

// LocalAddrs returns the machine's addresses, apart from loopback and link-local ones. Those that
// other nodes are most likely to reach come first.
func (osNetwork) LocalAddrs() ([]netip.Addr, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	hostOnly := map[netip.Addr]bool{}
	interfaces, _ := net.Interfaces() // an error affects only the order
	for _, i := range interfaces {
		if hostOnlyInterface.MatchString(i.Name) {
			addrs, _ := i.Addrs()
			for _, a := range globalAddrs(addrs) {
				hostOnly[a] = true
			}
		}
	}
	out := globalAddrs(list)
	slices.SortStableFunc(out, func(a, b netip.Addr) int { return addrRank(a, hostOnly[a]) - addrRank(b, hostOnly[b]) })
	return out, nil
}

func globalAddrs(list []net.Addr) (out []netip.Addr) {
	for _, a := range list {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			ip, _ := netip.AddrFromSlice(n.IP)
			out = append(out, ip.Unmap())
		}
	}
	return out
}

// addrRank orders addresses by how likely other nodes are to reach them.
func addrRank(a netip.Addr, hostOnly bool) (rank int) {
	if hostOnly {
		rank += 4
	}
	if !a.IsPrivate() {
		rank += 2
	}
	if !a.Is4() {
		rank++
	}
	return rank
}

// SourceAddr returns the local address of the route to a host. It sends nothing.
func (osNetwork) SourceAddr(to netip.Addr) (netip.Addr, error) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9)))
	if err != nil {
		return netip.Addr{}, err
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}
