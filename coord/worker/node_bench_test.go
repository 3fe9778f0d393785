package worker_test

import (
	"context"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/testing/cputime"
	"github.com/miwnode/miwnode/node"
)

// realNodes starts three nodes in this process, on loopback, with data directories on disk.
func realNodes(b *testing.B) (nodes []*node.Node) {
	b.Helper()
	var addrs []string
	var taken []net.Listener
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		taken = append(taken, l)
		addrs = append(addrs, l.Addr().String())
	}
	for _, l := range taken {
		_ = l.Close()
	}
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	dir := b.TempDir() // before Cleanup, so that it is removed after the nodes have stopped
	b.Cleanup(func() {
		cancel()
		all.Wait()
	})
	for i, addr := range addrs {
		n, err := node.New(node.Config{DataDir: filepath.Join(dir, strconv.Itoa(i)), Bind: addr, Join: addrs, BootstrapExpect: 3})
		if err != nil {
			b.Fatal(err)
		}
		nodes = append(nodes, n)
		all.Go(func() { _ = n.Run(ctx) })
	}
	for _, n := range nodes {
		if _, err := n.Session(ctx); err != nil {
			b.Fatal(err)
		}
	}
	return nodes
}

// realCatalogs runs a Catalog on each of realNodes. The function "f" sends its worker's ID to running.
func realCatalogs(b *testing.B, running chan<- string) (catalogs []*worker.Catalog) {
	nodes := realNodes(b)
	var all sync.WaitGroup
	b.Cleanup(all.Wait)
	for _, n := range nodes {
		cat, err := worker.NewCatalog(n, func(c *worker.Config) {
			c.Runtimes = []worker.Runtime{worker.Funcs(map[string]func(context.Context, worker.Run) error{
				"f": func(ctx context.Context, r worker.Run) error {
					running <- r.WorkerID
					return untilAsked(ctx, r)
				},
			})}
		})
		if err != nil {
			b.Fatal(err)
		}
		catalogs = append(catalogs, cat)
		all.Go(func() { _ = cat.Run(b.Context()) })
	}
	return catalogs
}

// This measures the time until a thousand workers, created by sixteen callers, are running on
// three nodes in this process.
func BenchmarkCreate_Thousand(b *testing.B) {
	const n = 1000
	running := make(chan string, n)
	catalogs := realCatalogs(b, running)
	for b.Loop() {
		began := time.Now()
		ids, err := createMany(b.Context(), n, func(caller int, s worker.Spec) (worker.Worker, error) {
			return catalogs[caller%3].Create(b.Context(), s)
		})
		if err != nil {
			b.Fatal(err)
		}
		created := time.Since(began)
		for range n {
			<-running
		}
		b.ReportMetric(created.Seconds(), "s-created")
		b.ReportMetric(time.Since(began).Seconds(), "s-all-run")
		b.StopTimer()
		for _, id := range ids {
			if err := catalogs[0].Delete(b.Context(), id); err != nil {
				b.Fatal(err)
			}
		}
		b.StartTimer()
	}
}

// This measures the CPU time that three nodes in this process need together to start 3,000 workers
// that are created at 100 a second. Run it with -benchtime=1x, because the workers stay.
func BenchmarkCreate_Steadily(b *testing.B) {
	const n, interval = 3000, 10 * time.Millisecond
	running := make(chan string, 4*n) // a worker that moves runs again
	catalogs := realCatalogs(b, running)
	before, started := cputime.Used(b), map[string]bool{}
	for created := 0; b.Loop(); created += n {
		errs := make(chan error, n)
		for i := range n {
			time.AfterFunc(time.Duration(i)*interval, func() {
				_, err := catalogs[i%3].Create(b.Context(), worker.Spec{Name: strconv.Itoa(created + i), Runtime: worker.RuntimeFunc, Source: "f", Start: true})
				errs <- err
			})
		}
		for range n {
			if err := <-errs; err != nil {
				b.Fatal(err)
			}
		}
		for len(started) < created+n {
			started[<-running] = true
		}
	}
	b.ReportMetric((cputime.Used(b)-before).Seconds()/float64(b.N), "cpu-s/op")
}
