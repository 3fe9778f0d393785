package spreadtest

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// Everything in this file runs in a bubble.

// mix is what every replica declares.
type mix struct{ Replicas, Singletons, Groups, Keys int }

func (m mix) total() int { return m.Singletons + m.Groups*m.Keys }

// bound is two above an even share of one replica fewer.
func (m mix) bound() int { return m.total()/(m.Replicas-1) + 2 }

// service is a set of replicas on real nodes.
type service struct {
	*nodetest.Cluster
	mix
	t        *testing.T
	random   *rand.Rand
	replicas []int // the nodes that should run, oldest first
	programs sync.WaitGroup
	runs     atomic.Int64
}

func newService(t *testing.T, m mix, seed uint64) *service {
	s := &service{t: t, mix: m, random: rand.New(rand.NewPCG(seed, 1))}
	expect := m.Replicas
	if seed%2 == 0 { // the other replicas join a running cluster
		expect = min(expect, 3)
	}
	s.Cluster = nodetest.New(t, nodetest.Config{Nodes: m.Replicas, Expect: expect, Seed: seed, Idle: true})
	s.Net.SetDefault(time.Millisecond, time.Millisecond/2, 0)
	for i := range m.Replicas {
		s.replicas = append(s.replicas, i)
	}
	return s
}

func (s *service) close() {
	s.crashAll()
	s.programs.Wait()
}

func (s *service) work(ctx context.Context, l *coord.Lease) error {
	s.runs.Add(1)
	select {
	case <-ctx.Done():
	case <-l.Draining():
		time.Sleep(time.Duration(l.Token()%7) * 20 * time.Millisecond)
	}
	return nil
}

var noExit = coord.StuckConfig{Exit: func(int) {}}

// program runs f until node i stops.
func (s *service) program(i int, f func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := s.Done(i)
	s.programs.Go(func() {
		<-done
		cancel()
	})
	s.programs.Go(func() { _ = f(ctx) })
}

// run declares a singleton on node i.
func (s *service) run(i int, key string, work func(context.Context, *coord.Lease) error, options ...func(*coord.RunnerConfig)) {
	options = append(options, func(c *coord.RunnerConfig) { c.Stuck = noExit })
	s.program(i, coord.NewRunner(s.Node(i), key, work, options...).Run)
}

// start starts node i and its program.
func (s *service) start(i int) {
	s.Start(i)
	for k := range s.Singletons {
		s.run(i, fmt.Sprint("s", k), s.work)
	}
	var workloads []coord.Workload
	for k := range s.Keys {
		workloads = append(workloads, coord.Workload{Key: fmt.Sprint("k", k)})
	}
	work := func(ctx context.Context, _ coord.Workload, l *coord.Lease) error { return s.work(ctx, l) }
	for g := range s.Groups {
		c, err := coord.NewCoordinator(s.Node(i), coord.Group{Name: fmt.Sprint("g", g), Workloads: workloads}, work, func(c *coord.CoordinatorConfig) { c.Stuck = noExit })
		if err != nil {
			s.t.Error(err)
			return
		}
		s.program(i, c.Run)
	}
}

// together calls f for all replicas, at random times within the given spread.
func (s *service) together(spread time.Duration, f func(int)) {
	var wg sync.WaitGroup
	for _, i := range s.replicas {
		delay := time.Duration(s.random.Int64N(int64(spread)))
		wg.Go(func() {
			time.Sleep(delay)
			f(i)
		})
	}
	wg.Wait()
}

func (s *service) startAll() { s.together(400*time.Millisecond, s.start) }

func (s *service) crashAll() {
	for _, i := range s.replicas {
		s.Crash(i)
	}
}

func (s *service) restartAll() {
	s.together(400*time.Millisecond, func(i int) { _ = s.Stop(i) }) // the last ones have no quorum to leave
	s.startAll()
}

func (s *service) crashAndRestartAll() {
	s.crashAll()
	time.Sleep(time.Second)
	s.startAll()
}

// loseQuorum cuts all links for longer than the TTL.
func (s *service) loseQuorum() {
	for _, i := range s.replicas {
		s.Isolate(i)
	}
	time.Sleep(12*time.Second + time.Duration(s.random.Int64N(int64(10*time.Second))))
	for _, i := range s.replicas {
		s.Rejoin(i)
	}
}

// deploy replaces the replicas in the given order. With surge, each replacement starts first.
func (s *service) deploy(order []int, surge bool) {
	for _, old := range order {
		next := old
		if surge {
			next = s.AddIdle()
			s.start(next)
			s.WaitReady(next)
		}
		if err := s.Stop(old); err != nil {
			s.t.Fatalf("stop of node %d: %v", old, err)
		}
		if !surge {
			s.start(next)
			s.WaitReady(next)
		}
		s.replicas = append(slices.DeleteFunc(s.replicas, func(i int) bool { return i == old }), next)
		time.Sleep(time.Second)
	}
}

func (s *service) shuffled() []int {
	order := slices.Clone(s.replicas)
	s.random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	return order
}

// leases returns the leases that the replicas hold for their work, by key.
func (s *service) leases() map[string]*fsm.Lease {
	live, held := map[string]bool{}, map[string]*fsm.Lease{}
	var v *fsm.View
	for _, i := range s.replicas {
		if n := s.Node(i); s.Running(i) && n.Status().Ready {
			live[n.InstanceID()], v = true, n.View()
		} else if s.Running(i) {
			return nil
		}
	}
	for l := range v.Leases("", "") {
		if l.State == fsm.Held && live[l.Who.InstanceID] && !strings.HasPrefix(l.Key, "miw/") {
			held[l.Key] = l
		}
	}
	return held
}

// settle waits until all work runs, and returns the shares of the replicas that have any, largest first.
func (s *service) settle() []int {
	s.t.Helper()
	time.Sleep(2 * time.Second)
	s.Until(2*time.Minute, "all work runs", func() bool { return len(s.leases()) == s.total() })
	byInstance := map[string]int{}
	for _, l := range s.leases() {
		byInstance[l.Who.InstanceID]++
	}
	shares := slices.Sorted(maps.Values(byInstance))
	slices.Reverse(shares)
	return shares
}

// busiest returns the replica that has the most work.
func (s *service) busiest() int {
	count := map[int]int{}
	for _, l := range s.leases() {
		count[s.Index(l.Who.NodeID)]++
	}
	return slices.MaxFunc(s.replicas, func(a, b int) int { return count[a] - count[b] })
}
