package harness_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// dial opens a stream and holds it until its standard input ends.
func dial(addr string) int {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer c.Close()
	_, _ = io.Copy(io.Discard, os.Stdin)
	return 0
}

func loopback(t *testing.T) *harness.Loopback {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("identifying the sender needs Linux")
	}
	l, err := harness.NewLoopbackFrom([]string{"a", "b"}, "a")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

// pair returns both ends of a connection from a to b.
func pair(t *testing.T, l *harness.Loopback) (client, server net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", l.BindAddr("b").String())
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if client, err = net.Dial("tcp", l.AdvertiseAddr("b").String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	if server, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client, server
}

func sendLine(t *testing.T, c net.Conn, text string) {
	t.Helper()
	if _, err := c.Write([]byte(text + "\n")); err != nil {
		t.Fatal(err)
	}
}

func expectLine(t *testing.T, c net.Conn, want string) {
	t.Helper()
	got, err := bufio.NewReaderSize(c, 16).ReadString('\n')
	if err != nil || got != want+"\n" {
		t.Fatalf("read %q, %v; want %q", got, err, want)
	}
}

// TestLoopback_Stream ensures that a cut blocks only one direction, that no data is lost when
// it is mended, and that EOF and resets are forwarded.
func TestLoopback_Stream(t *testing.T) {
	l := loopback(t)
	client, server := pair(t, l)
	sendLine(t, client, "one")
	expectLine(t, server, "one")

	if err := l.Cut("a", "b"); err != nil {
		t.Fatal(err)
	}
	var mended atomic.Bool
	heard := make(chan bool, 1)
	go func() {
		expectLine(t, server, "two")
		heard <- mended.Load()
	}()
	sendLine(t, client, "two")
	sendLine(t, server, "back")
	expectLine(t, client, "back")
	mended.Store(true)
	if err := l.Mend("a", "b"); err != nil {
		t.Fatal(err)
	}
	if !<-heard {
		t.Error("data passed while the link was cut")
	}

	client.(*net.TCPConn).CloseWrite()
	if n, err := server.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read %d, %v after the peer closed; want EOF", n, err)
	}
	sendLine(t, server, "still")
	expectLine(t, client, "still")
	server.(*net.TCPConn).SetLinger(0)
	server.Close()
	if n, err := client.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read %d, %v after the peer reset; want a reset", n, err)
	}
}

// TestLoopback_NobodyListens ensures that a connection to a stopped node is reset.
func TestLoopback_NobodyListens(t *testing.T) {
	l := loopback(t)
	c, err := net.Dial("tcp", l.AdvertiseAddr("b").String())
	if err == nil {
		defer c.Close()
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("%v; want a reset", err)
	}
}

// TestLoopback_Packets ensures that packets arrive from the sender's advertised address, and
// that a cut drops them.
func TestLoopback_Packets(t *testing.T) {
	l := loopback(t)
	a, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(l.BindAddr("a")))
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(l.BindAddr("b")))
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	send := func(from *net.UDPConn, text string) {
		t.Helper()
		if _, err := from.WriteToUDPAddrPort([]byte(text), l.AdvertiseAddr("b")); err != nil {
			t.Fatal(err)
		}
	}
	receive := func(want, sender string) {
		t.Helper()
		buf := make([]byte, 100)
		n, from, err := b.ReadFromUDPAddrPort(buf)
		if err != nil || string(buf[:n]) != want || from != l.AdvertiseAddr(sender) {
			t.Fatalf("received %q from %v, %v; want %q from %v", buf[:n], from, err, want, l.AdvertiseAddr(sender))
		}
	}
	send(a, "one")
	receive("one", "a")
	if err := l.Cut("a", "b"); err != nil {
		t.Fatal(err)
	}
	send(a, "lost")
	send(b, "own") // passes through the same listener, after the lost packet
	receive("own", "b")
	if err := l.Mend("a", "b"); err != nil {
		t.Fatal(err)
	}
	send(a, "two")
	receive("two", "a")
}

// Ensures that a packet that is still delayed when the network closes is dropped.
func TestLoopback_CloseWithDelayedPacket(t *testing.T) {
	l := loopback(t)
	var conns []*net.UDPConn
	for _, node := range []string{"a", "b"} {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(l.BindAddr(node)))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
	}
	const delay = 200 * time.Millisecond
	if err := l.Shape("a", "b", delay, 0, 0); err != nil {
		t.Fatal(err)
	}
	for _, from := range conns { // the second packet has no delay, and passes through the same listener
		if _, err := from.WriteToUDPAddrPort([]byte("x"), l.AdvertiseAddr("b")); err != nil {
			t.Fatal(err)
		}
	}
	buf := make([]byte, 1)
	if _, err := conns[1].Read(buf); err != nil {
		t.Fatal(err)
	}
	l.Close()
	_ = conns[1].SetReadDeadline(time.Now().Add(2 * delay))
	_, _ = conns[1].Read(buf) // the packet falls due meanwhile, which must not panic
}

// TestSocketOwner ensures that the sender of a stream is identified by its process.
func TestSocketOwner(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("identifying the sender needs Linux")
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	cmd := exec.Command(self, "dial", ln.Addr().String())
	cmd.Env = append(os.Environ(), harness.MarkVariable+"="+dir+"/n7")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	from, to := netip.MustParseAddrPort(c.RemoteAddr().String()), netip.MustParseAddrPort(c.LocalAddr().String())
	owner := harness.SocketOwners(dir)
	for _, sender := range []string{"new", "known"} {
		if got := owner(from, to); got != "n7" {
			t.Errorf("owner %q for a %s sender, want n7", got, sender)
		}
	}
	if got := owner(to, from); got != "" {
		t.Errorf("owner %q of this process's end, want none", got)
	}
	if got := harness.SocketOwners(strings.TrimSuffix(dir, "1")+"0")(from, to); got != "" {
		t.Errorf("owner %q in another cluster, want none", got)
	}
	in.Close()
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
