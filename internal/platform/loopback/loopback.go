// Package loopback recognizes the host names that can only mean this machine.
package loopback

import (
	"net"
	"net/netip"
	"strings"
)

// IsHost reports whether host is localhost or a loopback IP address.
func IsHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// IsHostHeader reports whether a Host header is a loopback name, which DNS cannot rebind.
func IsHostHeader(hostport string) bool {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		host = hostport
	}
	return IsHost(strings.Trim(host, "[]"))
}
