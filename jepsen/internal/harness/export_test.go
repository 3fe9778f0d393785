package harness

import "net/netip"

// NewLoopbackFrom returns a Loopback that attributes every stream to sender.
func NewLoopbackFrom(nodes []string, sender string) (*Loopback, error) {
	return newLoopback(nodes, func(_, _ netip.AddrPort) string { return sender })
}

// BindAddr and AdvertiseAddr return the two addresses of a node.
func (l *Loopback) BindAddr(node string) netip.AddrPort      { return l.bindAddr(node) }
func (l *Loopback) AdvertiseAddr(node string) netip.AddrPort { return l.advertiseAddr(node) }

// SocketOwners is socketOwners.
var SocketOwners = socketOwners

// MarkVariable is markVariable.
const MarkVariable = markVariable
