package core

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// Addr returns the bound host:port, or "" until the node listens.
func (c *Core) Addr() string {
	if t := c.Transport.Load(); t != nil {
		return t.Addr()
	}
	return ""
}

// Advertised returns the host:port that peers dial, or "" until the node listens.
func (c *Core) Advertised() string {
	if t := c.Transport.Load(); t != nil {
		return t.AdvertiseAddr()
	}
	return ""
}

// Distinct sorts addrs and removes duplicates.
func Distinct(addrs []string) []string {
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// HostOf returns the host of a host:port, or "" if addr is not one.
func HostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// SplitAddr is like HostOf, but explains what is wrong with an invalid address.
func SplitAddr(addr string) (host string, err error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", fmt.Errorf("%q is not host:port: use a value such as 127.0.0.1:7400 or [::1]:7400", addr)
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return "", fmt.Errorf("%q: %q is not a port", addr, port)
	}
	return host, nil
}

// IsIP reports whether host is an IP address.
func IsIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// IsUnspecified reports whether host is 0.0.0.0 or ::.
func IsUnspecified(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsUnspecified()
}
