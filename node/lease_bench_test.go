package node_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// benchNodes returns n ready nodes, on loopback and a real disk, and their sessions.
func benchNodes(b *testing.B, n int) (nodes []*node.Node, sessions []string) {
	b.Helper()
	var addrs []string
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		addrs = append(addrs, l.Addr().String())
		l.Close()
	}
	dir := b.TempDir() // registered before the cleanup below, so it is removed last
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	b.Cleanup(func() { cancel(); running.Wait() })
	for i, addr := range addrs {
		n, err := node.New(node.Config{DataDir: filepath.Join(dir, strconv.Itoa(i)), Bind: addr, Join: addrs, BootstrapExpect: n})
		if err != nil {
			b.Fatal(err)
		}
		nodes = append(nodes, n)
		running.Go(func() {
			if err := n.Run(ctx); err != nil {
				b.Error(err)
			}
		})
	}
	for _, n := range nodes {
		<-n.Ready()
		id, err := n.Session(ctx)
		if err != nil {
			b.Fatal(err)
		}
		sessions = append(sessions, id)
	}
	return nodes, sessions
}

// share distributes b.N calls of one over callers goroutines.
func share(b *testing.B, callers int, one func(caller, turn int) error) {
	b.Helper()
	var turns atomic.Int64
	var wg sync.WaitGroup
	b.ReportAllocs()
	b.ResetTimer()
	for c := range callers {
		wg.Go(func() {
			for {
				turn := int(turns.Add(1))
				if turn > b.N {
					return
				}
				if err := one(c, turn); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
}

// BenchmarkPairs acquires and releases distinct keys, each caller through its own node. One
// iteration is two commands.
func BenchmarkPairs(b *testing.B) {
	for _, callers := range []int{1, 128} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			nodes, sessions := benchNodes(b, 3)
			ctx := context.Background()
			before := nodes[0].View().Revision()
			share(b, callers, func(c, _ int) error {
				n, session, key := nodes[c%3], sessions[c%3], "bench/"+strconv.Itoa(c)
				defer n.Holder().Runs.Claim(key, "")()
				r, err := n.Submit(ctx, &fsm.Acquire{Key: key, SessionId: session})
				if err == nil {
					err = fsm.ResultErr(r)
				}
				if err != nil {
					return err
				}
				r, err = n.Submit(ctx, &fsm.Release{Key: key, Token: r.Token, SessionId: session})
				if err == nil {
					err = fsm.ResultErr(r)
				}
				return err
			})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
			b.ReportMetric(2*float64(b.N)/float64(nodes[0].View().Revision()-before), "commands/entry")
		})
	}
}

// BenchmarkCheckpoints has 128 owners on three nodes write one checkpoint after another.
func BenchmarkCheckpoints(b *testing.B) {
	for _, size := range []int{16, 1 << 10, fsm.MaxCheckpointBytes} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			nodes, _ := benchNodes(b, 3)
			ctx, value := context.Background(), make([]byte, size)
			leases := make([]*coord.Lease, 128)
			for i := range leases {
				l, err := coord.Acquire(ctx, nodes[i%3], "bench/"+strconv.Itoa(i))
				if err != nil {
					b.Fatal(err)
				}
				defer l.Release(ctx)
				leases[i] = l
			}
			share(b, len(leases), func(c, _ int) error { return leases[c].Checkpoint(ctx, value) })
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "checkpoints/s")
		})
	}
}

// BenchmarkRenewals keeps 128 keep-alives of client sessions in flight, each with a quorum
// check, through a follower and through the leader.
func BenchmarkRenewals(b *testing.B) {
	nodes, _ := benchNodes(b, 3)
	ctx := context.Background()
	ids := make([]string, 128)
	for i := range ids {
		ids[i] = fmt.Sprintf("session-%d", i)
		if _, err := nodes[0].Submit(ctx, &fsm.OpenSession{SessionId: ids[i], TtlMs: 60000}); err != nil {
			b.Fatal(err)
		}
	}
	for name, leads := range map[string]bool{"leader": true, "follower": false} {
		b.Run(name, func(b *testing.B) {
			n := nodes[0]
			for _, o := range nodes {
				if (o.Status().Role == node.RoleLeader) == leads {
					n = o
				}
			}
			share(b, len(ids), func(c, _ int) error {
				_, err := n.KeepAlive(ctx, ids[c])
				return err
			})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "proofs/s")
		})
	}
}

// BenchmarkTrusted measures the cost of a lease's Valid method.
func BenchmarkTrusted(b *testing.B) {
	nodes, sessions := benchNodes(b, 1)
	b.ReportAllocs()
	for b.Loop() {
		if nodes[0].Holder().SessionByID(sessions[0]).Remaining() <= 0 {
			b.Fatal("not trusted")
		}
	}
}

// BenchmarkEndSession measures, per lease, how long the end of a client's session keeps a node
// from applying other entries.
func BenchmarkEndSession(b *testing.B) {
	nodes, _ := benchNodes(b, 1)
	propose := func(op fsm.Op) error {
		r, err := nodes[0].Submit(context.Background(), op)
		if err == nil {
			err = fsm.ResultErr(r)
		}
		return err
	}
	if err := propose(&fsm.OpenSession{SessionId: "client", TtlMs: 60000}); err != nil {
		b.Fatal(err)
	}
	share(b, 1024, func(_, turn int) error {
		return propose(&fsm.Acquire{Key: fmt.Sprintf("shard/%08d", turn), SessionId: "client"})
	})
	b.ResetTimer()
	b.StartTimer()
	if err := propose(&fsm.CloseSession{SessionId: "client", Reason: fsm.CloseCrashed}); err != nil {
		b.Fatal(err)
	}
	b.StopTimer()
}
