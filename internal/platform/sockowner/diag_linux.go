package sockowner

import (
	"encoding/binary"
	"math"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// diagWorks records, by network, that sock_diag has found a socket before.
var diagWorks = map[string]*atomic.Bool{"tcp": {}, "udp": {}}

// The messages of sock_diag(7).
type (
	diagID struct {
		SrcPort, DstPort [2]byte
		Src, Dst         [16]byte
		Interface        uint32
		Cookie           uint64
	}
	diagRequest struct {
		Header                 unix.NlMsghdr
		Family, Protocol, _, _ uint8
		States                 uint32
		ID                     diagID
	}
	diagResponse struct {
		Header         unix.NlMsghdr
		_, State, _, _ uint8
		_              diagID
		_, _, _        uint32
		UID, Inode     uint32
	}
)

func newDiagRequest(q query) diagRequest {
	r := diagRequest{Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP, States: math.MaxUint32, ID: diagID{Cookie: math.MaxUint64}}
	r.Header = unix.NlMsghdr{Len: uint32(binary.Size(r)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	src, dst := q.remote, q.local
	if q.network == "udp" { // a UDP query describes a packet, not the socket
		r.Protocol, src, dst = unix.IPPROTO_UDP, dst, src
	}
	if src.Addr().Is6() {
		r.Family = unix.AF_INET6
	}
	binary.BigEndian.PutUint16(r.ID.SrcPort[:], src.Port())
	binary.BigEndian.PutUint16(r.ID.DstPort[:], dst.Port())
	copy(r.ID.Src[:], src.Addr().AsSlice())
	copy(r.ID.Dst[:], dst.Addr().AsSlice())
	return r
}

func lookupDiag(q query) (socket, error) {
	request, err := binary.Append(nil, binary.NativeEndian, newDiagRequest(q))
	if err != nil {
		return socket{}, err
	}
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return socket{}, err
	}
	defer unix.Close(fd)
	// The kernel queues its response before the write returns.
	if _, err := unix.Write(fd, request); err != nil {
		return socket{}, err
	}
	var buf [512]byte
	n, err := unix.Read(fd, buf[:])
	if err != nil {
		return socket{}, err
	}
	var r diagResponse // an error message echoes the request, and so is longer
	if _, err := binary.Decode(buf[:n], binary.NativeEndian, &r); err != nil {
		return socket{}, err
	}
	if r.Header.Type != unix.SOCK_DIAG_BY_FAMILY {
		if errno := unix.Errno(-binary.NativeEndian.Uint32(buf[unix.SizeofNlMsghdr:])); errno != unix.ENOENT {
			return socket{}, errno
		}
		return socket{}, ErrNotFound
	}
	diagWorks[q.network].Store(true)
	return socket{state: r.State, uid: r.UID, inode: r.Inode}, nil
}
