package loadtest

import (
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

var (
	fromFlag  = flag.Uint64("from", 1, "the first seed")
	seedsFlag = flag.Uint64("seeds", 1, "the number of seeds")
	quietFlag = flag.Duration("quiet", 3*time.Minute, "how long constant loads are watched on 50 nodes")
)

// fleet is a service with the group "g", whose workloads are numbered.
type fleet struct {
	*miwtest.Cluster
	t      *testing.T
	rng    *rand.Rand
	size   int           // workloads
	period time.Duration // between two calls of AddLoad
	starts []atomic.Int64
	grown  chan struct{}
	silent atomic.Bool // replicas that start from now on do not call AddLoad

	mu     sync.Mutex
	demand []float64                             // the mean rate of each workload
	shape  func(w int, at time.Duration) float64 // multiplies the demand; its mean is 1
}

// eachSeed runs f for each seed, on a cluster of the given size.
func eachSeed(t *testing.T, nodes int, f func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand), options ...func(*miwtest.Config)) {
	testenv.SkipSlow(t)
	for seed := *fromFlag; seed < *fromFlag+*seedsFlag; seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) { f(t, c, rand.New(rand.NewPCG(seed, 0x6c6f6164))) },
				append(options[:len(options):len(options)], func(c *miwtest.Config) { c.Nodes, c.Seed = nodes, seed })...)
		})
	}
}

// deploy starts the service on the first replicas nodes. The others follow at grow. Every call of
// AddLoad is off by up to 30%.
func deploy(t *testing.T, c *miwtest.Cluster, rng *rand.Rand, replicas int, demand []float64, options ...func(*miwnode.GroupConfig)) *fleet {
	f := &fleet{
		Cluster: c, t: t, rng: rng, size: len(demand), demand: demand, period: 5 * time.Second,
		starts: make([]atomic.Int64, len(demand)), grown: make(chan struct{}),
	}
	if f.size > 1000 {
		f.period = 10 * time.Second
	}
	seed := rng.Uint64()
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		if n.Index() >= replicas {
			select {
			case <-f.grown:
			case <-ctx.Done():
				return nil
			}
		}
		app, silent := n.App(), f.silent.Load()
		app.Group("g", miwnode.Shards(f.size), func(ctx context.Context, key string, l *miwnode.Lease) error {
			w, _ := strconv.Atoi(key)
			noise := rand.New(rand.NewPCG(seed+uint64(w), uint64(f.starts[w].Add(1))))
			for l.Sleep(ctx, f.period) {
				if !silent {
					l.AddLoad(f.rate(w) * f.period.Seconds() * (0.7 + 0.6*noise.Float64()))
				}
			}
			return nil
		}, options...)
		return app.Run(ctx)
	})
	f.awaitAll()
	return f
}

func (f *fleet) grow() { close(f.grown) }

func (f *fleet) rate(w int) float64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.shape == nil {
		return f.demand[w]
	}
	return f.demand[w] * f.shape(w, f.Elapsed())
}

func (f *fleet) change(edit func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	edit()
}

func (f *fleet) owner(w int) int { return f.Owner(fmt.Sprint("g/", w)) }

func (f *fleet) counts() []int {
	counts := make([]int, f.Len())
	for w := range f.size {
		if i := f.owner(w); i >= 0 {
			counts[i]++
		}
	}
	return counts
}

func (f *fleet) awaitAll() {
	f.t.Helper()
	for range 120 {
		running := 0
		for _, n := range f.counts() {
			running += n
		}
		if running == f.size {
			return
		}
		time.Sleep(time.Second)
	}
	f.t.Fatalf("not all workloads run: %v", f.counts())
}

// ratio returns the demand on the busiest replica, over the mean or the heaviest workload.
func (f *fleet) ratio(replicas int) float64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	loads, total := make([]float64, f.Len()), 0.0
	for w, demand := range f.demand {
		if total += demand; f.owner(w) >= 0 {
			loads[f.owner(w)] += demand
		}
	}
	return slices.Max(loads) / max(total/float64(replicas), slices.Max(f.demand))
}

// settles waits for d, and returns the time from which the ratio stayed within 1.3.
func (f *fleet) settles(replicas int, d time.Duration) (took time.Duration) {
	for at := 5 * time.Second; at <= d; at += 5 * time.Second {
		if time.Sleep(5 * time.Second); f.ratio(replicas) > 1.3 {
			took = at + 5*time.Second
		}
	}
	return took
}

// moves returns the number of moves during do, and the most of one workload.
func (f *fleet) moves(do func()) (total, most int64) {
	before := make([]int64, f.size)
	for w := range before {
		before[w] = f.starts[w].Load()
	}
	do()
	for w, n := range before {
		total, most = total+f.starts[w].Load()-n, max(most, f.starts[w].Load()-n)
	}
	return total, most
}

func (f *fleet) view() *fsm.View { return f.Node(f.Leader()).View() }

func (f *fleet) group() *fsm.Group {
	g, _ := f.view().Group("g")
	return g
}

// restartAll replaces the replicas one by one.
func (f *fleet) restartAll(order []int, away, between time.Duration) {
	for _, i := range order {
		f.Stop(i)
		time.Sleep(away)
		f.Start(i)
		f.WaitReady()
		time.Sleep(between)
	}
	f.awaitAll()
}

// zipf returns n demands in random order.
func zipf(rng *rand.Rand, n int, exponent float64) []float64 {
	demand := make([]float64, n)
	for rank, w := range rng.Perm(n) {
		demand[w] = 100 / math.Pow(float64(rank+1), exponent)
	}
	return demand
}
