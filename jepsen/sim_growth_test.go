package jepsen_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/node"
)

// TestReplacementsLevelOff replaces the replicas of a cluster of three again and
// again, and compares its footprint after a third of the replacements and after all.
// One node is never replaced, so whatever it fails to forget accumulates.
func TestReplacementsLevelOff(t *testing.T) {
	skipIfRaceOrShort(t)
	total := 18
	if soak.Enabled() {
		total = 1000
	}
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	runtime.MemProfileRate = heapSampling
	for _, mode := range []string{"default", "ephemeral", "killed"} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newChurn(t, mode)
				d.replace(total / 3)
				early := d.footprint()
				d.replace(total - total/3)
				late := d.footprint()
				t.Logf("after %4d: %v", total/3, early)
				t.Logf("after %4d: %v", total, late)
				t.Logf("heap growth by site:\n%s", late.growthSince(early))
				if late.members != 3 || late.servers != 3 || late.addresses > 3 {
					t.Error("the cluster remembers replicas that are gone")
				}
				// Deduplication records of the last nodes to be removed are kept on purpose.
				const mostClients = 3 + 128 + 1
				clients, full := late.kinds["Client"], total/3 > mostClients
				if clients > mostClients || late.other() > early.other()+2 || full && late.state > early.state+early.state/5 {
					t.Errorf("the replicated state grows from %v to %v", early.kinds, late.kinds)
				}
				if late.goroutines > early.goroutines+15 {
					t.Error("the number of goroutines grows")
				}
				// Each of raft's pooled connections has 512 KiB of buffers, and their number varies.
				if late.heap > early.heap+512<<10 || late.capped > 2<<20 || late.connections > 8<<20 {
					t.Error("the heap grows")
				}
			})
		})
	}
}

// churn is a cluster on four hosts, one of them vacant, whose replicas run a singleton and a group.
type churn struct {
	t        *testing.T
	c        *nodetest.Cluster
	killed   bool
	replaced int
	hosts    []int // of the replicas to replace, oldest first; then the vacant one
	work     sync.WaitGroup
	servers  atomic.Int64 // in the last configuration that the first node has stored
}

func newChurn(t *testing.T, mode string) *churn {
	d := &churn{t: t, killed: mode == "killed", hosts: []int{1, 2, 3}}
	t.Cleanup(d.work.Wait)
	d.c = nodetest.New(t, nodetest.Config{
		Nodes: 4, Expect: 3, Timing: simTiming, Idle: true,
		Edit: func(_ int, c *node.Config) {
			c.Join, c.Ephemeral, c.ReapAfter = []string{serviceName}, mode == "ephemeral", 2*time.Second
		},
		Seams: func(i int, s *failpoint.Hooks) {
			s.SnapshotEntries = 200
			testhook.Attach(s, testhook.Hooks{Stored: func(entries []*raft.Log) {
				for _, e := range entries {
					if i == 0 && e.Type == raft.LogConfiguration {
						d.servers.Store(int64(len(raft.DecodeConfiguration(e.Data).Servers)))
					}
				}
			}})
		},
	})
	d.c.Net.SetDefault(time.Millisecond, time.Millisecond, 0)
	d.start(0, 1, 2)
	return d
}

// start starts replicas and waits until they are ready.
func (d *churn) start(hosts ...int) {
	var targets []string
	for i := range d.c.Len() {
		if d.c.Running(i) || slices.Contains(hosts, i) {
			targets = append(targets, d.c.Host(i)+":7400")
		}
	}
	d.c.Net.SetName(serviceName, targets...)
	killed := func(int) {} // a node that is killed gives its work no time to return
	for _, i := range hosts {
		d.c.Start(i)
		n, done := d.c.Node(i), d.c.Done(i)
		group := coord.Group{Name: "g", Workloads: []coord.Workload{{Key: "a"}, {Key: "b"}, {Key: "c"}}}
		co, err := coord.NewCoordinator(n, group, func(ctx context.Context, _ coord.Workload, l *coord.Lease) error {
			select {
			case <-ctx.Done():
			case <-l.Draining():
			}
			return nil
		}, func(c *coord.CoordinatorConfig) { c.Stuck.Exit = killed })
		if err != nil {
			d.t.Fatal(err)
		}
		solo := coord.NewRunner(n, "solo", func(ctx context.Context, _ *coord.Lease) error { <-ctx.Done(); return nil },
			func(c *coord.RunnerConfig) { c.Stuck.Exit = killed })
		ctx, cancel := context.WithCancel(context.Background())
		d.work.Go(func() { <-done; cancel() })
		d.work.Go(func() { _ = co.Run(ctx) })
		d.work.Go(func() { _ = solo.Run(ctx) })
	}
	d.c.WaitReady(hosts...)
}

// replace gives n replicas a new ID, address and disk, paced by readiness.
func (d *churn) replace(n int) {
	for range n {
		d.replaced++
		old, next := d.hosts[0], d.hosts[2]
		d.hosts = append(d.hosts[1:], old)
		d.c.Wipe(next)
		d.c.Net.SetAddr(d.c.Host(next), fmt.Sprintf("10.10.%d.%d", d.replaced/250, 1+d.replaced%250))
		if d.killed {
			d.c.Crash(old)
		}
		d.start(next)
		if err := d.c.Stop(old); err != nil && !d.killed {
			d.t.Fatalf("replacement %d: %v", d.replaced, err)
		}
		time.Sleep(time.Second)
	}
}

// footprint is what the node that is never replaced keeps. Heap and goroutines are those of all nodes.
type footprint struct {
	members, servers, addresses int // in Members, in raft's configuration, in peers.json
	// The rings of events and runs keep 65,536 entries each, and are counted apart
	// from the rest of the snapshot.
	records, state    int
	kinds             map[string]int // of the records
	history, snapshot int
	goroutines        int
	heap              int // outside the replicated state and the next two
	capped            int // bytes allocated at cappedSites
	connections       int // bytes of raft's buffers
	sites             map[string]int
}

// other counts the records that are neither history nor for deduplication.
func (f footprint) other() int { return f.records - f.kinds["Client"] - f.kinds["Result"] }

func (f footprint) String() string {
	return fmt.Sprintf("%d members, %d servers, %d addresses, %d goroutines, heap %d KiB + %d in capped tables + %d in connections; snapshot %d B: %d records of %d B, and %d history entries",
		f.members, f.servers, f.addresses, f.goroutines, f.heap>>10, f.capped>>10, f.connections>>10, f.snapshot, f.records, f.state, f.history)
}

// footprint lets the cluster settle and measures it.
func (d *churn) footprint() (f footprint) {
	time.Sleep(90 * time.Second)
	n := d.c.Node(0)
	f.members, f.servers = len(n.Members()), int(d.servers.Load())

	var book struct{ Peers map[string]any }
	raw, err := os.ReadFile(filepath.Join(d.c.Dir(0), "peers.json"))
	if err == nil {
		err = json.Unmarshal(raw, &book)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	f.addresses = len(book.Peers)

	var snapshot bytes.Buffer
	if err := n.View().Snapshot(&snapshot); err != nil {
		d.t.Fatal(err)
	}
	f.snapshot, f.kinds = snapshot.Len(), map[string]int{}
	snapshot.Next(12) // magic and version
	for r := new(fsmpb.Record); r.GetEnd() == nil; {
		if err := protodelim.UnmarshalFrom(&snapshot, r); err != nil {
			d.t.Fatal(err)
		}
		if r.GetEvent() != nil || r.GetLedger() != nil {
			f.history++
			continue
		}
		f.records++
		f.kinds[strings.TrimPrefix(fmt.Sprintf("%T", r.Record), "*fsmpb.Record_")]++
		f.state += proto.Size(r)
	}

	f.goroutines, f.sites = runtime.NumGoroutine(), heapSites()
	for site, size := range f.sites {
		switch {
		case strings.HasPrefix(site, "hashicorp/raft.(*NetworkTransport)."):
			f.connections += size
		case slices.Contains(cappedSites, site):
			f.capped += size
		default:
			f.heap += size
		}
	}
	return f
}

// cappedSites allocate tables that have a limit of their own, which 1,000 replacements
// don't reach: recent checksums, known peers, and rate limits of log lines.
var cappedSites = []string{
	"miwnode/miwnode/node/internal/health/checksum.(*Recorder).Applied",
	"miwnode/miwnode/transport.(*peerIncarnations).observe",
	"miwnode/miwnode/internal/base/loglimit.(*Limiter).Check",
	"miwnode/miwnode/transport.(*Transport).reportRefusal",
}

// heapSampling is the runtime.MemProfileRate of the test.
const heapSampling = 16 << 10

// heapSites estimates the live heap by the product's function that allocated it,
// leaving out the replicated state.
func heapSites() map[string]int {
	for range 3 { // empties sync.Pools, and the profile lags by two cycles
		runtime.GC()
	}
	n, _ := runtime.MemProfile(nil, false)
	records := make([]runtime.MemProfileRecord, n+100)
	n, _ = runtime.MemProfile(records, false)
	sites := map[string]int{}
	for _, r := range records[:n] {
		var stack []string
		for frames, more := runtime.CallersFrames(r.Stack()), true; more; {
			var f runtime.Frame
			f, more = frames.Next()
			if strings.HasPrefix(f.Function, "github.com/") {
				stack = append(stack, strings.TrimPrefix(f.Function, "github.com/"))
			}
		}
		if len(stack) == 0 || slices.ContainsFunc(stack, func(f string) bool { return strings.HasPrefix(f, "miwnode/miwnode/fsm.") }) {
			continue
		}
		size := float64(r.InUseBytes())
		sites[stack[0]] += int(size / (1 - math.Exp(-size/float64(r.InUseObjects())/heapSampling)))
	}
	return sites
}

// growthSince lists the allocation sites that have grown most.
func (f footprint) growthSince(early footprint) string {
	growth := func(site string) int { return f.sites[site] - early.sites[site] }
	sites := slices.SortedFunc(maps.Keys(f.sites), func(a, b string) int { return growth(b) - growth(a) })
	var b strings.Builder
	for _, site := range sites[:min(12, len(sites))] {
		fmt.Fprintf(&b, "%+6d KiB %s\n", growth(site)>>10, site)
	}
	return b.String()
}
