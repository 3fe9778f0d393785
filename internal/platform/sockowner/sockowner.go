// Package sockowner asks the kernel which user owns the other end of a loopback
// socket. It works on Linux only.
package sockowner

import (
	"errors"
	"net"
	"net/netip"
	"os"
)

var (
	// ErrNotFound means that no open socket is at the other end.
	ErrNotFound = errors.New("no socket is open at that address")
	// ErrNotAccepted means that the peer has not accepted the connection yet, so
	// its socket has no owner.
	ErrNotAccepted = errors.New("the connection has not been accepted")
	// ErrUnmapped means that the owner has the ID that a user namespace reports for all
	// users outside it. It may also be a user inside that has this ID.
	ErrUnmapped = errors.New("its uid is the one that this user namespace gives to all outside users")
)

// Peer returns the user ID that owns the socket at remote. For TCP that is the
// socket connected to local, for UDP the one that receives what local sends.
func Peer(local, remote net.Addr) (uid uint32, err error) {
	q := query{network: local.Network(), local: addrPort(local), remote: addrPort(remote)}
	if !q.local.Addr().IsLoopback() || !q.remote.Addr().IsLoopback() {
		return 0, errors.New("not a loopback address")
	}
	if q.local.Addr().Is4() != q.remote.Addr().Is4() {
		return 0, ErrNotFound
	}
	return owner(q)
}

// TrustedUsers returns the users who need no credentials on a loopback port: first that of this
// process, and then root.
func TrustedUsers() []uint32 { return []uint32{uint32(os.Geteuid()), 0} }

type query struct {
	network       string // tcp or udp
	local, remote netip.AddrPort
}

func addrPort(addr net.Addr) netip.AddrPort {
	ip, ok := addr.(interface{ AddrPort() netip.AddrPort })
	if !ok {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ip.AddrPort().Addr().Unmap(), ip.AddrPort().Port())
}
