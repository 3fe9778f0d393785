package sockerr

import (
	"net"
	"syscall"
	"testing"
)

func TestIs_RealSockets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := net.Listen("tcp", l.Addr().String()); !Is(err, syscall.EADDRINUSE) || Is(err, syscall.ECONNREFUSED) {
		t.Errorf("second listener: %v, want only EADDRINUSE", err)
	}
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l.Close() // the accepted connection keeps the port from other processes
	if _, err := net.Dial("tcp", l.Addr().String()); !Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial without a listener: %v, want ECONNREFUSED", err)
	}
}
