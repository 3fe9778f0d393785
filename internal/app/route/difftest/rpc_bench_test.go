package difftest

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"testing"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// BenchmarkGRPC times grpc-go over loopback: with ServeHTTP alone, through Route on the owner, and
// through Route on another replica.
func BenchmarkGRPC(b *testing.B) {
	handler, stop := grpcServer(sameText)
	b.Cleanup(stop)
	owner, forwarder := startReplicas(b)
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	for _, p := range []struct{ name, addr string }{{"direct", serveH2C(b, handler)}, {"owner", owner}, {"forwarded", forwarder}} {
		client := newGRPCClient(b, dial, p.addr)
		b.Run("unary/"+p.name, func(b *testing.B) {
			repeat(b, func() error {
				_, _, err := client.unary(b.Context(), "a", "hello")
				return err
			})
		})
		b.Run("stream/"+p.name, func(b *testing.B) {
			s, err := client.stream(b.Context(), "a")
			if err != nil {
				b.Fatal(err)
			}
			repeat(b, func() error {
				_, err := s.exchange("hello")
				return err
			})
		})
	}
}

func sameText(_ context.Context, text string) (string, error) { return text, nil }

// repeat times call, except for its first run, which connects.
func repeat(b *testing.B, call func() error) {
	if err := call(); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if err := call(); err != nil {
			b.Fatal(err)
		}
	}
}

// serveH2C returns the address of a new server.
func serveH2C(b *testing.B, handler http.Handler) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	server := newH2CServer(handler)
	go server.Serve(listener)
	b.Cleanup(func() { server.Close() })
	return listener.Addr().String()
}

// startReplicas starts two replicas with one shard, and returns the addresses of their servers.
func startReplicas(b *testing.B) (owner, forwarder string) {
	addrs, err := localcluster.FreeAddrs(2)
	if err != nil {
		b.Fatal(err)
	}
	var servers [2]string
	owners := make(chan int, len(addrs))
	for i, addr := range addrs {
		mux := http.NewServeMux()
		servers[i] = serveH2C(b, mux)
		app, err := miwnode.New(func(c *miwnode.Config) {
			c.Node.DataDir, c.Logger = b.TempDir(), slog.New(slog.DiscardHandler)
			c.Node.Bind, c.Node.Join, c.Node.BootstrapExpect, c.Node.ServiceURL = addr, addrs[:1], 1-i, "http://"+servers[i]
		})
		if err != nil {
			b.Fatal(err)
		}
		rooms := app.Group("rooms", miwnode.Shards(1), func(ctx context.Context, _ string, l *miwnode.Lease) error {
			owners <- i
			return rpcServer(grpcServer).serve(ctx, l, sameText)
		})
		mux.Handle("/", rooms.ByHash().Route(roomOf))
		done := make(chan error)
		go func() { done <- app.Run(b.Context()) }()
		b.Cleanup(func() { <-done })
	}
	i := <-owners
	return servers[i], servers[1-i]
}
