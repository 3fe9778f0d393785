package transport_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

func TestScenario(t *testing.T) {
	// A member always shuts down in time, even during a join and network faults.
	t.Run("shutdown_during_joins_and_errors", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n := memnet.New(1)
			defer n.Close()
			random := rand.New(rand.NewPCG(1, 1))
			for _, id := range []string{"n1", "n2"} {
				g := startGossip(t, listen(t, n, id), nil, io.Discard)
				defer func() { _ = g.Shutdown() }()
			}
			x := listen(t, n, "x")
			rounds := 1000
			if testing.Short() {
				rounds = 100
			}
			for i := range rounds {
				g := startGossip(t, x, nil, io.Discard)
				switch i % 5 {
				case 1:
					n.Isolate("n1")
				case 2:
					n.CutOneWay("n1", "x")
				case 3:
					n.Pause("n2")
				case 4:
					n.SetLoss("x", "n1", 0.5)
				}
				var join sync.WaitGroup
				join.Go(func() { _, _ = g.Join([]string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.2:1"}) })
				time.Sleep(time.Duration(random.Int64N(int64(50 * time.Millisecond))))
				begin := time.Now()
				if i%2 == 0 {
					_ = g.Leave(time.Second) // may fail if no peer is reachable
				}
				if err := g.Shutdown(); err != nil {
					t.Errorf("round %d: shutdown: %v", i, err)
				}
				if took := time.Since(begin); took > 3*time.Second {
					t.Errorf("round %d: leave and shutdown took %v", i, took)
				}
				n.HealAll()
				n.Resume("n2")
				join.Wait()
			}
		})
	})

	// A node that binds all interfaces and advertises a loopback address does not start.
	t.Run("advertised_loopback_address", func(t *testing.T) {
		for _, advertise := range []string{"127.0.0.1", "localhost:7400", "[::1]:7400"} {
			err := transport.Config{Bind: "0.0.0.0:7400", Advertise: advertise, Insecure: true}.Validate()
			want := "Advertise: " + advertise + " is reachable from this machine only, but Bind 0.0.0.0:7400 accepts other machines"
			if err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("got %v, want %s", err, want)
			}
		}
		if err := (transport.Config{Bind: "127.0.0.1:0", Advertise: "127.0.0.1"}).Validate(); err != nil {
			t.Errorf("a cluster on one machine: %v", err)
		}
	})
}

// A node that keeps its ID after its data directory was wiped may make RPCs, but cannot rejoin
// with an old boot number.
func TestWipedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		n1 := listen(t, n, "n1")
		n1.Raft(nil)
		x := listen(t, n, "x", option{id: transport.Identity{Boot: 5}})
		if err := callEcho(x, n1.Addr(), "n1"); err != nil {
			t.Fatal(err)
		}
		n.Crash("x")
		wiped := listen(t, n, "x", option{id: transport.Identity{ClusterID: "none"}})
		if err := callEcho(wiped, n1.Addr(), "n1"); err != nil {
			t.Errorf("asking its way: %v", err)
		}
		_, err := wiped.Raft(func(string) (string, <-chan struct{}, error) { return n1.Addr(), nil, nil }).Dial("n1", time.Second)
		wantRefusal(t, err, transport.RefusedNotAdmitted)
		wiped.join("blue")
		wantRefusal(t, callEcho(wiped, n1.Addr(), "n1"), transport.RefusedOlderBoot)
		wiped.mu.Lock()
		wiped.who.Boot = 6
		wiped.mu.Unlock()
		if err := callEcho(wiped, n1.Addr(), "n1"); err != nil {
			t.Errorf("with the boot that comes next: %v", err)
		}
	})
}

// fdExhaustedNetwork is a network whose listener is temporarily out of file descriptors.
type fdExhaustedNetwork struct {
	transport.Network
	failures int
}

func (s *fdExhaustedNetwork) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, p, err := s.Network.Listen(addr)
	return &fdExhaustedListener{l, s}, p, err
}

type fdExhaustedListener struct {
	net.Listener
	s *fdExhaustedNetwork
}

func (l *fdExhaustedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil && l.s.failures > 0 {
		l.s.failures--
		_ = c.Close()
		return nil, fmt.Errorf("accept: %w", syscall.EMFILE)
	}
	return c, err
}

// The listener survives running out of file descriptors and logs one line.
func TestListener_OutOfFileDescriptors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		a := listen(t, n, "a")
		m := listen(t, n, "poor", option{network: func(net transport.Network) transport.Network { return &fdExhaustedNetwork{net, 20} }})
		failed := 0
		begin := time.Now()
		for callEcho(a, m.Addr(), "poor") != nil {
			if failed++; failed > 100 {
				t.Fatal("it never accepts again")
			}
		}
		if failed < 20 {
			t.Errorf("%d calls failed, want at least one for each of 20 failures", failed)
		}
		if took := time.Since(begin); took < time.Second || took > time.Minute {
			t.Errorf("back after %v: it did not back off", took)
		}
		wantLine(t, "poor", m.log, "cannot accept connections", "too many open files", "retry_in=5ms")
		if err := callEcho(a, m.Addr(), "poor"); err != nil {
			t.Error(err)
		}
	})
}

// A transport can be closed twice, and with connections in every state.
func TestClose_HalfOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		m, err := tryListen(n, "n1")
		if err != nil {
			t.Fatal(err)
		}
		var open []net.Conn
		for i := range 300 { // in the handshake, established, or waiting for a slot
			c, err := n.Host("x").DialContext(t.Context(), m.Addr())
			if err != nil {
				t.Fatal(err)
			}
			open = append(open, c)
			if i%3 == 0 {
				id := transport.Identity{ClusterID: "blue", NodeID: fmt.Sprint("x", i), Boot: 1, Nonce: "x"}
				if err := transport.Handshake(c, transport.KindRPC, id); err != nil {
					t.Fatal(err)
				}
			}
		}
		layer, gossip := m.Raft(nil), m.Gossip()
		for range 2 {
			if err := m.Close(); err != nil {
				t.Error(err)
			}
		}
		for i, c := range open {
			if _, err := c.Read(make([]byte, 1)); err == nil {
				t.Errorf("connection %d is still open", i)
			}
			_ = c.Close()
		}
		if _, err := layer.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("accept of raft: got %v", err)
		}
		if _, err := layer.Dial("n2", time.Second); !errors.Is(err, transport.ErrClosed) {
			t.Errorf("dial of raft: got %v", err)
		}
		if _, err := gossip.DialTimeout("10.0.0.2:7400", time.Second); !errors.Is(err, transport.ErrClosed) {
			t.Errorf("dial of gossip: got %v", err)
		}
		if _, err := gossip.WriteTo([]byte("x"), "10.0.0.2:7400"); !errors.Is(err, transport.ErrClosed) {
			t.Errorf("packet of gossip: got %v", err)
		}
		if _, err := m.Raft(nil).Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a layer made after Close: got %v", err)
		}
	})
}

// A dial to an unresponsive address is abandoned when the node moves.
func TestRaftLayer_DialOfAMovedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(1)
		defer n.Close()
		n1, n2 := listen(t, n, "n1"), listen(t, n, "n2")
		n2.Raft(nil)
		listen(t, n, "gone")
		n.Isolate("gone") // dials to it get no response
		type place struct {
			addr  string
			moved chan struct{}
		}
		var at atomic.Pointer[place]
		at.Store(&place{"gone:7400", make(chan struct{})})
		layer := n1.Raft(func(string) (string, <-chan struct{}, error) { return at.Load().addr, at.Load().moved, nil })
		began := time.Now()
		time.AfterFunc(300*time.Millisecond, func() { close(at.Swap(&place{n2.Addr(), nil}).moved) })
		conn, err := layer.Dial("n2", 2*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
		if took := time.Since(began); took < 300*time.Millisecond || took > 400*time.Millisecond {
			t.Errorf("it took %v, want 300 ms and a handshake", took)
		}

		// A dial to a node that does not move runs until its timeout.
		at.Store(&place{"gone:7400", nil})
		began = time.Now()
		if _, err := layer.Dial("n2", 2*time.Second); err == nil || time.Since(began) != 2*time.Second {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}
