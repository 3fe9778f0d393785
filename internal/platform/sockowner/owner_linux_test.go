package sockowner

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// wantPeer checks Peer, and that both lookups find the socket of peer.
func wantPeer(t *testing.T, local net.Addr, peer net.Conn) {
	t.Helper()
	if uid, err := Peer(local, peer.LocalAddr()); err != nil || int(uid) != os.Geteuid() {
		t.Errorf("Peer = %d, %v; want %d", uid, err, os.Geteuid())
	}
	var stat unix.Stat_t
	raw, err := peer.(syscall.Conn).SyscallConn()
	if err != nil || raw.Control(func(fd uintptr) { err = unix.Fstat(int(fd), &stat) }) != nil || err != nil {
		t.Fatalf("stat the socket: %v", err)
	}
	q := query{local.Network(), addrPort(local), addrPort(peer.LocalAddr())}
	s, err := lookupProc(q)
	for try := 0; err != nil && try < 10; try++ { // /proc skips rows while other sockets close
		s, err = lookupProc(q)
	}
	if err != nil || uint64(s.inode) != stat.Ino || s.uid != stat.Uid {
		t.Errorf("/proc has %+v, %v; want inode %d of user %d", s, err, stat.Ino, stat.Uid)
	}
	if diag, err := lookupDiag(q); !diagWorks[q.network].Load() {
		t.Logf("no sock_diag for %s here: %v", q.network, err)
	} else if diag != s {
		t.Errorf("sock_diag has %+v, %v; want %+v", diag, err, s)
	}
}

func TestPeer(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "127.0.0.2:0", "[::1]:0"} {
		t.Run(addr, func(t *testing.T) {
			opened := func(c io.Closer, err error) net.Conn {
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { c.Close() })
				return c.(net.Conn)
			}
			var config net.ListenConfig
			config.SetMultipathTCP(false)
			l, err := config.Listen(t.Context(), "tcp", addr)
			if err != nil {
				t.Skip(err)
			}
			defer l.Close()
			client := opened(net.Dial("tcp", l.Addr().String()))
			if _, err := Peer(client.LocalAddr(), l.Addr()); !errors.Is(err, ErrNotAccepted) {
				t.Errorf("before Accept: %v", err)
			}
			server := opened(l.Accept())
			wantPeer(t, client.LocalAddr(), server)
			wantPeer(t, server.LocalAddr(), client)
			client.Close()
			if _, err := Peer(server.LocalAddr(), client.LocalAddr()); !errors.Is(err, ErrNotFound) {
				t.Errorf("a closed peer: %v", err)
			}
			if _, err := Peer(l.Addr(), l.Addr()); !errors.Is(err, ErrNotFound) {
				t.Errorf("a listener without the connection: %v", err)
			}

			a, b := opened(net.ListenPacket("udp", addr)), opened(net.ListenPacket("udp", addr))
			wantPeer(t, a.LocalAddr(), b)
			wantPeer(t, a.LocalAddr(), opened(net.Dial("udp", a.LocalAddr().String())))
		})
	}
}
