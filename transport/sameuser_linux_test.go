package transport

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"
)

// notifyWriter signals each log line.
type notifyWriter chan struct{}

func (w notifyWriter) Write(b []byte) (int, error) {
	w <- struct{}{}
	return len(b), nil
}

// The network expects another user than the test's, so every peer is foreign.
func TestSameUser_RefusesOtherUsers(t *testing.T) {
	logged := make(notifyWriter, 8)
	network := Config{SameUser: true, Network: OS(), Logger: slog.New(slog.NewTextHandler(logged, nil))}.restrictedNetwork().(*sameUserNetwork)
	network.uids = []uint32{uint32(os.Geteuid()) + 1}
	bind := func(n Network) (net.Listener, net.PacketConn) {
		l, p, err := n.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close(); p.Close() })
		return l, p
	}
	listener, packets := bind(network)
	foreign, foreignPackets := bind(OS())

	t.Run("receive", func(t *testing.T) {
		read := make(chan error, 1)
		go func() {
			_, _, err := packets.ReadFrom(make([]byte, 16))
			read <- err
		}()
		_, _ = foreignPackets.WriteTo([]byte("ping"), packets.LocalAddr())
		select {
		case <-logged:
		case err := <-read:
			t.Errorf("ReadFrom returned (%v)", err)
		}
	})
	t.Run("send", func(t *testing.T) {
		_, _ = packets.WriteTo([]byte("secret"), foreignPackets.LocalAddr())
		_, _ = foreignPackets.WriteTo([]byte("end"), foreignPackets.LocalAddr())
		b := make([]byte, 16)
		if n, _, err := foreignPackets.ReadFrom(b); string(b[:n]) != "end" {
			t.Errorf("the other user received %q, %v", b[:n], err)
		}
	})
	t.Run("accept", func(t *testing.T) {
		go func() {
			if conn, err := listener.Accept(); err == nil {
				conn.Close()
			}
		}()
		client, err := NewClient(Config{Identity: func() Identity { return Identity{NodeID: "n2"} }})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		_, _, err = client.Call(t.Context(), listener.Addr().String(), "", 1, nil)
		refused, ok := errors.AsType[*RefusedError](err)
		if !ok || !strings.Contains(refused.Reason, "another user") || refused.Peer != (Identity{}) {
			t.Errorf("got %v, want a refusal that gives the reason and no identity", err)
		}
	})
	t.Run("dial", func(t *testing.T) {
		go func() {
			if conn, err := foreign.Accept(); err == nil {
				_, _ = io.Copy(io.Discard, conn)
				conn.Close()
			}
		}()
		conn, err := network.DialContext(t.Context(), foreign.Addr().String())
		if err == nil {
			conn.Close()
		}
		if _, ok := errors.AsType[*RefusedError](err); !ok {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}

// lateNetwork connects, but returns only after the connect timeout.
type lateNetwork struct {
	Network
	then func()
}

func (n lateNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	<-ctx.Done()
	defer time.AfterFunc(50*time.Millisecond, n.then)
	return net.Dial("tcp", addr)
}

func TestSameUser_SlowAcceptIsNoConnectTimeout(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	network := Config{SameUser: true, Network: lateNetwork{then: func() {
		if conn, err := l.Accept(); err == nil {
			<-t.Context().Done()
			conn.Close()
		}
	}}}.withDefaults().restrictedNetwork()
	conn, err := dialWithin(t.Context(), network, l.Addr().String(), time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
