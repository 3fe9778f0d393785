package sockowner

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
)

// lookupProc searches the tables in /proc/net. The IPv6 table also lists the
// dual-stack sockets that serve IPv4.
func lookupProc(q query) (socket, error) {
	for _, family := range []string{"", "6"} {
		table, err := os.ReadFile("/proc/self/net/" + q.network + family)
		if err != nil && (family == "" || !errors.Is(err, os.ErrNotExist)) {
			return socket{}, err
		}
		for line := range strings.Lines(string(table)) {
			if f := strings.Fields(line); len(f) > 9 && q.matches(parseProcAddr(f[1]), parseProcAddr(f[2])) {
				var s socket
				_, err := fmt.Sscanf(f[3]+" "+f[7]+" "+f[9], "%x %d %d", &s.state, &s.uid, &s.inode)
				return s, err
			}
		}
	}
	return socket{}, ErrNotFound
}

// matches reports whether a socket with these two addresses is the peer.
func (q query) matches(bound, connected netip.AddrPort) bool {
	if q.network == "udp" && connected.Port() == 0 {
		wildcard := bound.Addr().IsUnspecified() && (bound.Addr().Is6() || q.remote.Addr().Is4())
		return bound == q.remote || wildcard && bound.Port() == q.remote.Port()
	}
	return bound == q.remote && connected == q.local
}

// parseProcAddr parses an address such as 0100007F:1CE8, whose 32-bit words are in
// host byte order. Other text gives the zero value.
func parseProcAddr(s string) netip.AddrPort {
	host, port, _ := strings.Cut(s, ":")
	b, hostErr := hex.DecodeString(host)
	number, portErr := strconv.ParseUint(port, 16, 16)
	if hostErr != nil || portErr != nil || len(b)%4 != 0 {
		return netip.AddrPort{}
	}
	for word := range slices.Chunk(b, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	ip, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(ip.Unmap(), uint16(number))
}
