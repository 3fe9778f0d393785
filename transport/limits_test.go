package transport_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/transport"
	"github.com/miwnode/miwnode/transport/memnet"
)

// Clients that stall in the handshake must not fill the listen backlog in front
// of a peer.
func TestStalledHandshakesDoNotDelayPeers(t *testing.T) {
	for _, tt := range []struct {
		name, send string
		hosts      int
	}{{"silent", "", 50}, {"partial TLS record", "\x16\x03", 1}} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, ca := memnet.New(1), newCA(t)
				a, b := listen(t, n, "a", withTLS(certificate(t, ca, "a"))), listen(t, n, "b", withTLS(certificate(t, ca, "b")))
				b.Raft(nil)
				raft := a.Raft(func(string) (string, <-chan struct{}, error) { return b.Addr(), nil, nil })
				var clients sync.WaitGroup
				defer clients.Wait()
				defer n.Close()
				for i := range 1000 {
					host := n.Host(fmt.Sprint("idle", i%tt.hosts))
					clients.Go(func() {
						ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
						defer cancel()
						if c, err := host.DialContext(ctx, b.Addr()); err == nil {
							_, _ = io.WriteString(c, tt.send)
						}
					})
					time.Sleep(200 * time.Microsecond)
				}
				if _, err := raft.Dial("b", 100*time.Millisecond); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestIdleStreamsAreLimited(t *testing.T) {
	for _, tt := range []struct {
		kind    transport.Kind
		cluster string
		limit   int64
	}{{transport.KindRaft, "blue", 128}, {transport.KindRPC, "", 256}, {transport.KindRPC, "blue", 2048}} {
		t.Run(fmt.Sprint(tt.kind, " ", tt.cluster), func(t *testing.T) {
			bubble(t, func(t *testing.T, n *memnet.Net, a, b *member, _ *testServer) {
				must := func(c net.Conn, err error) net.Conn {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
					return c
				}
				server := b.Raft(nil)
				go func() {
					for c, err := server.Accept(); err == nil; c, err = server.Accept() {
						go io.Copy(c, c)
					}
				}()
				ping := func(c net.Conn) {
					t.Helper()
					_, _ = c.Write([]byte{1})
					if _, err := c.Read(make([]byte, 1)); err != nil {
						t.Errorf("raft stream: %v", err)
					}
				}
				raft := a.Raft(func(string) (string, <-chan struct{}, error) { return b.Addr(), nil, nil })
				established := must(raft.Dial("b", time.Second))
				ping(established)

				var open atomic.Int64
				for i := range tt.limit + 50 {
					c := must(n.Host("idle").DialContext(t.Context(), b.Addr()))
					must(c, transport.Handshake(c, tt.kind, transport.Identity{ClusterID: tt.cluster, NodeID: fmt.Sprint("x", i)}))
					open.Add(1)
					go func() {
						_, _ = io.Copy(io.Discard, c)
						open.Add(-1)
					}()
				}
				time.Sleep(time.Second)
				if got := open.Load(); got > tt.limit {
					t.Errorf("%d idle streams are open, want at most %d", got, tt.limit)
				}
				ping(established)
				ping(must(raft.Dial("b", time.Second)))
				if err := callEcho(a, b.Addr(), "b"); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
