package artifact

import (
	"fmt"
	"net/netip"
)

// specialRanges lists the address ranges that are not on the public internet, or can lead out
// of it, other than those that netip classifies. It follows the special-purpose address
// registries (RFC 6890).
var specialRanges = prefixes(
	"0.0.0.0/8",       // this network
	"100.64.0.0/10",   // carrier-grade NAT
	"192.0.0.0/24",    // protocol assignments
	"192.0.2.0/24",    // documentation
	"192.88.99.0/24",  // 6to4 relays
	"198.18.0.0/15",   // benchmarks
	"198.51.100.0/24", // documentation
	"203.0.113.0/24",  // documentation
	"240.0.0.0/4",     // reserved, and broadcast
	"::/96",           // IPv4-compatible, deprecated
	"64:ff9b::/96",    // NAT64: can reach any IPv4 address
	"64:ff9b:1::/48",  // local-use NAT64
	"100::/64",        // discard-only
	"2001::/23",       // protocol assignments, including Teredo
	"2001:db8::/32",   // documentation
	"2002::/16",       // 6to4: can reach any IPv4 address
	"3fff::/20",       // documentation
	"5f00::/16",       // segment routing
	"fec0::/10",       // site-local
)

func prefixes(list ...string) (all []netip.Prefix) {
	for _, p := range list {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}

// checkPublic returns ErrRefused for an address that is not on the public internet.
func checkPublic(addr netip.Addr) error {
	addr = addr.Unmap().WithZone("")
	public := addr.IsGlobalUnicast() && !addr.IsPrivate()
	for _, p := range specialRanges {
		public = public && !p.Contains(addr)
	}
	if !public {
		return fmt.Errorf("%w: %s is not an address of the public internet; allow private sources to use it", ErrRefused, addr)
	}
	return nil
}
