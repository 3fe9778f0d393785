package sockowner

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Supported reports whether Peer works on this operating system.
const Supported = true

// socket is what the kernel reports about a socket.
type socket struct {
	state      uint8
	uid, inode uint32
}

// lookup queries sock_diag, which is a hash lookup, and falls back to scanning /proc: sandboxes
// forbid netlink, and a kernel without the module reports "not found".
func lookup(q query) (socket, error) {
	s, err := lookupDiag(q)
	if err != nil && !(errors.Is(err, ErrNotFound) && diagWorks[q.network].Load()) {
		return lookupProc(q)
	}
	return s, err
}

// PeerInode returns the inode of the TCP socket at remote that is connected to local, or 0 if no
// process holds one. The connection may be half closed.
func PeerInode(local, remote netip.AddrPort) uint32 {
	s, err := lookup(query{network: "tcp", local: local, remote: remote})
	if err != nil || s.state == unix.BPF_TCP_LISTEN {
		return 0
	}
	return s.inode
}

func owner(q query) (uint32, error) {
	s, err := lookup(q)
	open := s.state == unix.BPF_TCP_ESTABLISHED || s.state == unix.BPF_TCP_SYN_RECV
	// A socket that no process holds is reported as root's, and a closed connection as the
	// listener on its port. Neither identifies the peer. A half-closed socket that is still held does.
	switch {
	case err != nil:
		return 0, err
	case q.network == "tcp" && (s.state == unix.BPF_TCP_LISTEN || s.inode == 0 && !open):
		return 0, ErrNotFound
	case s.inode == 0:
		return 0, ErrNotAccepted
	case isAmbiguous(s.uid):
		return 0, ErrUnmapped
	}
	return s.uid, nil
}
