// The tests of this file sleep only in a bubble.

package difftest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect/v2/connecthttp"
	"google.golang.org/grpc/codes"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/miwtest"
)

// rpcCluster has the rooms a, b and c on three replicas.
type rpcCluster struct {
	*miwtest.Cluster
	clients   []rpcClient // by node
	stops     sync.Map    // node → func()
	handled   atomic.Int32
	cancelled atomic.Int32
}

// forEachStack runs f with each combination of a server and a client.
func forEachStack(t *testing.T, f func(*testing.T, *rpcCluster)) {
	for _, stack := range []struct {
		name   string
		server rpcServer
		client func(testing.TB, dialFunc, string) rpcClient
	}{
		{"grpc-go", grpcServer, newGRPCClient},
		{"connect-go to grpc-go", grpcServer, connectClientWith(connecthttp.WithGRPC())},
		{"grpc-go to connect-go", connectServer, newGRPCClient},
		{"Connect", connectServer, connectClientWith()},
		{"gRPC-Web", connectServer, connectClientWith(connecthttp.WithGRPCWeb())},
	} {
		t.Run(stack.name, func(t *testing.T) {
			miwtest.Run(t, func(t *testing.T, cluster *miwtest.Cluster) {
				c := &rpcCluster{Cluster: cluster}
				c.Deploy(func(ctx context.Context, n *miwtest.Node) error { return c.run(ctx, t, n, stack.server) })
				c.WaitOwned("rooms/a", "rooms/b", "rooms/c")
				time.Sleep(20 * time.Second) // until they are balanced
				for i := range c.Len() {
					c.clients = append(c.clients, stack.client(t, c.Net().Host("user").DialContext, c.Host(i)+":8080"))
				}
				f(t, c)
			}, func(c *miwtest.Config) {
				c.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
			})
		})
	}
}

func (c *rpcCluster) run(ctx context.Context, t *testing.T, n *miwtest.Node, rpcs rpcServer) error {
	app := n.App()
	rooms := app.Group("rooms", []string{"a", "b", "c"}, func(ctx context.Context, room string, l *miwnode.Lease) error {
		return rpcs.serve(ctx, l, func(ctx context.Context, text string) (string, error) {
			defer c.Observe(l.Key()).Begin(l)()
			return c.answer(ctx, room, text)
		})
	})
	host := c.Net().Host(c.Host(n.Index()))
	listener, packets, err := host.Listen(host.IP() + ":8080")
	if err != nil {
		return err
	}
	packets.Close()
	server := newH2CServer(rooms.ByKey().Route(roomOf))
	t.Cleanup(func() { server.Close() })
	go server.Serve(listener)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	defer close(done)
	c.stops.Store(n.Index(), func() {
		cancel()
		<-done
	})
	return errors.Join(app.Run(ctx), server.Shutdown(context.Background()))
}

// shutDown waits for the program of a node to end. Cluster.Stop would not wait for its HTTP server.
func (c *rpcCluster) shutDown(node int) {
	stop, _ := c.stops.Load(node)
	stop.(func())()
}

// answer returns the room and the text, unless the text is a command. A duration delays the answer.
func (c *rpcCluster) answer(ctx context.Context, room, text string) (string, error) {
	c.handled.Add(1)
	switch text {
	case "reject":
		return "", errRejected
	case "deadline":
		deadline, _ := ctx.Deadline()
		return deadline.Format(time.RFC3339Nano), nil
	}
	delay, _ := time.ParseDuration(text)
	select {
	case <-time.After(delay):
		return room + " " + text, nil
	case <-ctx.Done():
		c.cancelled.Add(1)
		return "", ctx.Err()
	}
}

// other returns a node that does not own room a.
func (c *rpcCluster) other() int { return (c.Owner("rooms/a") + 1) % c.Len() }

// open returns a stream to room a that has had one exchange.
func (c *rpcCluster) open(ctx context.Context, t *testing.T, via int) *rpcStream {
	t.Helper()
	s, err := c.clients[via].stream(ctx, "a")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := s.exchange("hello"); got != "a hello" || err != nil {
		t.Fatalf("stream through node %d: %q, %v", via, got, err)
	}
	return s
}

func wantCode(t *testing.T, what string, err error, want codes.Code) {
	t.Helper()
	if codeOf(err) != want {
		t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func TestRPC_CallsArriveIntact(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		for via, client := range c.clients {
			began := time.Now()
			for _, text := range []string{"hello", strings.Repeat("x", 20_000)} {
				if got, trailer, err := client.unary(t.Context(), "a", text); got != "a "+text || trailer != "yes" || err != nil {
					t.Errorf("unary call through node %d: %.20q, trailer %q, %v", via, got, trailer, err)
				}
			}
			_, _, err := client.unary(t.Context(), "a", "reject")
			wantCode(t, "rejected call", err, codes.FailedPrecondition)

			s := c.open(t.Context(), t, via)
			if got, err := s.exchange("again"); got != "a again" || err != nil {
				t.Errorf("second message through node %d: %q, %v", via, got, err)
			}
			s.closeSend()
			if _, err := s.next(); !errors.Is(err, io.EOF) || s.trailer() != "yes" {
				t.Errorf("end of the stream through node %d: %v, trailer %q", via, err, s.trailer())
			}
			_, err = c.open(t.Context(), t, via).exchange("reject")
			wantCode(t, "stream that the server ends first", err, codes.FailedPrecondition)
			if took := time.Since(began); took > 150*time.Millisecond {
				t.Errorf("the calls through node %d took %v", via, took)
			}
		}
	})
}

func TestRPC_CancellationReachesTheHandler(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		ctx, cancel := context.WithCancel(t.Context())
		go c.open(ctx, t, c.other()).exchange("1h")
		time.AfterFunc(time.Second, cancel)
		_, _, err := c.clients[c.other()].unary(ctx, "a", "1h")
		wantCode(t, "cancelled call", err, codes.Canceled)
		c.Until(time.Second, "the cancellation of both handlers", func() bool { return c.cancelled.Load() == 2 })
	})
}

func TestRPC_Refusals(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		check := func(room string, want codes.Code, text string) {
			_, _, unaryErr := c.clients[0].unary(t.Context(), room, "hello")
			s, err := c.clients[0].stream(t.Context(), room)
			if err == nil {
				_, err = s.exchange("hello")
			}
			for _, err := range []error{unaryErr, err} {
				if codeOf(err) != want || !strings.Contains(err.Error(), text) {
					t.Errorf("room %q: got %v, want %v with %q", room, err, want, text)
				}
			}
		}
		check("", codes.NotFound, "not found")
		check("undeclared", codes.Unavailable, "it was not processed")
	})
}

func TestRPC_MoveEndsStreamsAndFailsNoUnaryCall(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		var callers sync.WaitGroup
		next, began := c.other(), time.Now()
		for via, client := range c.clients {
			idle, busy := c.open(t.Context(), t, via), c.open(t.Context(), t, via)
			unanswered, err := client.stream(t.Context(), "a")
			if err != nil {
				t.Fatal(err)
			}
			for name, wait := range map[string]func() (string, error){
				"idle stream":       idle.next,
				"busy stream":       func() (string, error) { return busy.exchange("1h") },
				"unanswered stream": func() (string, error) { return unanswered.exchange("1h") },
			} {
				callers.Go(func() {
					_, err := wait()
					if wantCode(t, name, err, codes.Unavailable); time.Since(began) > 3*time.Second {
						t.Errorf("the %s has ended after %v", name, time.Since(began))
					}
				})
			}
			callers.Go(func() {
				if got, _, err := client.unary(t.Context(), "a", "5s"); got != "a 5s" || err != nil {
					t.Errorf("call in flight through node %d: %q, %v", via, got, err)
				}
			})
			callers.Go(func() {
				time.Sleep(3 * time.Second)
				deadline := time.Now().Add(10 * time.Second)
				ctx, cancel := context.WithDeadline(t.Context(), deadline)
				defer cancel()
				text, _, err := client.unary(ctx, "a", "deadline")
				got, _ := time.Parse(time.RFC3339Nano, text)
				if took := time.Since(began); got.Sub(deadline).Abs() > 100*time.Millisecond || took < 5*time.Second || took > 7*time.Second {
					t.Errorf("held call through node %d: deadline %v, want %v; %v after %v", via, got, deadline, err, took)
				}
			})
		}
		time.Sleep(time.Second)
		c.Move("rooms/a", next)
		callers.Wait()
	})
}

func TestRPC_LostLeaseGivesUnavailable(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		s := c.open(t.Context(), t, c.other())
		c.Revoke("rooms/a")
		_, err := s.next()
		wantCode(t, "stream of a revoked lease", err, codes.Unavailable)

		owner := c.WaitOwner("rooms/a")
		s = c.open(t.Context(), t, c.other())
		c.Crash(owner)
		_, err = s.next()
		wantCode(t, "stream of a crashed owner", err, codes.Unavailable)
	})
}

func TestRPC_StreamDoesNotHoldUpItsForwarder(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		s, began := c.open(t.Context(), t, c.other()), time.Now()
		c.shutDown(c.other())
		_, err := s.next()
		if wantCode(t, "stream", err, codes.Unavailable); time.Since(began) > 5*time.Second {
			t.Errorf("the replica has stopped after %v", time.Since(began))
		}
	})
}

func TestRPC_DeployFailsAndRepeatsNoUnaryCall(t *testing.T) {
	forEachStack(t, func(t *testing.T, c *rpcCluster) {
		var stopping, sent atomic.Int32
		var callers sync.WaitGroup
		ctx, stop := context.WithCancel(t.Context())
		for _, room := range []string{"a", "b", "c", "a", "b", "c"} {
			callers.Go(func() {
				for ctx.Err() == nil {
					via := (stopping.Load() + 1 + sent.Add(1)%2) % 3
					if got, _, err := c.clients[via].unary(t.Context(), room, "70ms"); got != fmt.Sprint(room, " 70ms") || err != nil {
						t.Errorf("room %s through node %d: %q, %v", room, via, got, err)
						return
					}
				}
			})
		}
		for i := range c.Len() {
			stopping.Store(int32(i))
			time.Sleep(100 * time.Millisecond)
			c.shutDown(i)
			c.Restart(i)
			c.WaitReady()
			time.Sleep(2 * time.Second)
		}
		stop()
		if callers.Wait(); c.handled.Load() != sent.Load() || sent.Load() < 100 {
			t.Errorf("sent %d calls, handled %d", sent.Load(), c.handled.Load())
		}
	})
}
