package coord_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// BenchmarkDeployGap measures how long a singleton has no runner during a rolling
// deploy of three replicas: real nodes with a secret, on loopback sockets and the
// disk of TMPDIR. One iteration replaces the oldest replica with one that has a
// new ID, address and data directory. Only Node.Ready paces the deploy.
//
// Leases queue in order of arrival, so the oldest replica holds the singleton and
// its successor is the next to be replaced. The cases differ in the stop:
//
//   - serial waits for the old replica to exit.
//   - leader does the same, after making the old replica the raft leader.
//   - overlap does not wait for the exit, like a Kubernetes Deployment.
//
// The gap runs from the return of one run to the start of the next. The metric
// holder-led is the fraction of stops at which the old replica led raft.
// MIW_TEST_LOG=1 prints the nodes' logs. Use a fixed count:
//
//	go test ./coord -run '^$' -bench DeployGap -benchtime 200x -timeout 1h
func BenchmarkDeployGap(b *testing.B) {
	for _, storage := range []string{"default", "ephemeral"} {
		for surge := range 2 {
			for _, stop := range []string{"serial", "leader", "overlap"} {
				b.Run(fmt.Sprintf("%s/surge%d/%s", storage, surge, stop), func(b *testing.B) {
					d := newDeployment(b, storage == "ephemeral")
					led := 0
					for b.Loop() {
						if surge == 1 {
							d.start(1)
						}
						old := d.live[0]
						if stop == "leader" {
							d.elect(old.node)
						}
						if old.node.Status().Role == node.RoleLeader {
							led++
						}
						d.live = d.live[1:]
						old.stop()
						if stop != "overlap" {
							d.await(old.exited, "the exit of "+old.node.ID())
						}
						if surge == 0 {
							d.start(1)
						}
					}
					d.report()
					b.ReportMetric(float64(led)/float64(b.N), "holder-led")
				})
			}
		}
	}
}

// deployment is the set of replicas of an application that runs one singleton.
type deployment struct {
	b       *testing.B
	dir     string
	config  node.Config // shared by all replicas
	live    []*replica  // the oldest first
	started int
	running sync.WaitGroup
	watch   observer
}

type replica struct {
	node   *node.Node
	addr   string
	stop   context.CancelFunc
	exited chan struct{}
}

const deployKey = "singleton:deploy"

// newDeployment starts three replicas and stops whichever are left at the end.
func newDeployment(b *testing.B, ephemeral bool) *deployment {
	key := make([]byte, 32)
	rand.Read(key)
	secret, err := transport.ParseSecret(base64.StdEncoding.EncodeToString(key))
	if err != nil {
		b.Fatal(err)
	}
	d := &deployment{b: b, dir: b.TempDir(), config: node.Config{BootstrapExpect: 3, Ephemeral: ephemeral, Secret: secret}}
	b.Cleanup(d.running.Wait) // b.Context has ended by then
	d.start(3)
	// The first three queued in any order: sort them as their leases will go.
	var queue []string
	d.until("all replicas to queue", func() bool {
		v := d.live[0].node.View()
		l, held := v.Lease(deployKey)
		if !held {
			return false
		}
		queue = []string{l.Who.NodeID}
		for w := range v.Waiters(deployKey) {
			s, _ := v.Session(w.SessionID)
			queue = append(queue, s.NodeID)
		}
		return len(queue) == len(d.live) && total(&d.watch) == 1
	})
	slices.SortFunc(d.live, func(x, y *replica) int {
		return slices.Index(queue, x.node.ID()) - slices.Index(queue, y.node.ID())
	})
	return d
}

// start adds n replicas and waits until they are ready.
func (d *deployment) start(n int) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			d.b.Fatal(err)
		}
		d.live = append(d.live, &replica{addr: l.Addr().String(), exited: make(chan struct{})})
		l.Close()
	}
	added := d.live[len(d.live)-n:]
	for _, r := range added {
		d.run(r)
	}
	for _, r := range added {
		d.await(r.node.Ready(), "the readiness of "+r.node.ID())
	}
}

// run starts a replica as the README does: one context ends node and Runner.
func (d *deployment) run(r *replica) {
	d.started++
	cfg := d.config
	cfg.ID = fmt.Sprint("r", d.started)
	cfg.DataDir, cfg.Bind = filepath.Join(d.dir, cfg.ID), r.addr
	for _, peer := range d.live {
		cfg.Join = append(cfg.Join, peer.addr)
	}
	if os.Getenv("MIW_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("replica", cfg.ID)
	}
	var err error
	if r.node, err = node.New(cfg); err != nil {
		d.b.Fatal(err)
	}
	runner := coord.NewRunner(r.node, deployKey, func(ctx context.Context, l *coord.Lease) error {
		defer d.watch.enter(cfg.ID, l)()
		select {
		case <-l.Draining():
		case <-ctx.Done():
		}
		return nil
	}, func(c *coord.RunnerConfig) { c.Logger = cfg.Logger })
	ctx, stop := context.WithCancel(d.b.Context())
	r.stop = stop
	d.running.Go(func() {
		defer close(r.exited)
		var parts sync.WaitGroup
		for _, run := range []func(context.Context) error{r.node.Run, runner.Run} {
			parts.Go(func() {
				if err := run(ctx); err != nil {
					d.b.Errorf("%s: %v", cfg.ID, err)
				}
			})
		}
		parts.Wait()
		os.RemoveAll(cfg.DataDir)
	})
}

// elect makes n the raft leader, and waits until all replicas follow it.
func (d *deployment) elect(n *node.Node) {
	d.until(n.ID()+" to lead", func() bool {
		if n.Status().Role != node.RoleLeader {
			_ = n.StepDown(d.b.Context(), n.ID()) // the next try tells whether it worked
			return false
		}
		return !slices.ContainsFunc(d.live, func(r *replica) bool {
			s := r.node.Status()
			return s.LeaderID != n.ID() || !s.Ready
		})
	})
}

func (d *deployment) await(done <-chan struct{}, what string) {
	select {
	case <-done:
	case <-time.After(time.Minute):
		d.b.Fatalf("timed out waiting for %s", what)
	}
}

func (d *deployment) until(what string, ok func() bool) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for start := time.Now(); !ok(); <-tick.C {
		if time.Since(start) > time.Minute {
			d.b.Fatalf("timed out waiting for %s", what)
		}
	}
}

// report waits for the last handover, checks that no runs overlapped and reports the gaps.
func (d *deployment) report() {
	var runs []interval
	d.until("a live replica to run the singleton", func() bool {
		runs = d.watch.of(deployKey)
		return slices.ContainsFunc(d.live, func(r *replica) bool { return r.node.ID() == runs[len(runs)-1].who })
	})
	d.watch.check(d.b)
	var gaps []time.Duration
	for i, next := range runs[1:] {
		gap := next.start.Sub(runs[i].end)
		gaps = append(gaps, gap)
		if gap > 50*time.Millisecond {
			d.b.Logf("%v from %s to %s at %s", gap, runs[i].who, next.who, runs[i].end.Format("15:04:05.000"))
		}
	}
	slices.Sort(gaps)
	for unit, percent := range map[string]int{"p50-ms": 50, "p99-ms": 99, "max-ms": 100} {
		d.b.ReportMetric(gaps[(len(gaps)*percent+99)/100-1].Seconds()*1000, unit)
	}
	d.b.ReportMetric(float64(len(gaps)), "handovers")
}
