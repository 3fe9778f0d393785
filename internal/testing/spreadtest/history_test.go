package spreadtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/ci"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// faults are the ways in which a replica gives up its work and comes back.
var faults = map[string]func(s *service, i int){
	"crash": func(s *service, i int) {
		s.Crash(i)
		time.Sleep(15 * time.Second)
		s.start(i)
	},
	"quick crash": func(s *service, i int) {
		s.Crash(i)
		s.start(i)
	},
	"isolation": func(s *service, i int) {
		s.Isolate(i)
		time.Sleep(15 * time.Second)
		s.Rejoin(i)
	},
	"lost session": (*service).loseSession,
	"restart": func(s *service, i int) {
		if err := s.Stop(i); err != nil {
			s.t.Fatal(err)
		}
		s.start(i)
	},
}

// loseSession lets the session of replica i run out by its own clock. The leader still has the session,
// so the replica releases its leases itself.
func (s *service) loseSession(i int) {
	id, err := s.Node(i).Session(s.Context(time.Minute))
	if err != nil {
		s.t.Fatal(err)
	}
	s.Isolate(i)
	<-s.Node(i).Holder().SessionByID(id).Ending().Done()
	s.Rejoin(i)
}

// checkShares fails the test if a replica has more than its bound once all work runs.
func (s *service) checkShares(after string) {
	s.t.Helper()
	if shares := s.settle(); shares[0] > s.bound() {
		s.t.Fatalf("%+v: after %s the shares are %v, want at most %d", s.mix, after, shares, s.bound())
	}
}

// Ensures that faults that are far apart do not add up.
func TestSpread_LongHistory(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 3, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := newService(t, mix{Replicas: 3 + int(seed-1)%8, Singletons: 30 + random.IntN(70)}, seed)
		defer s.close()
		s.startAll()
		s.settle()
		kinds := []string{"crash", "quick crash"}
		if mixed := seed == 1 || seed >= 8; mixed {
			kinds = append(kinds, "isolation", "lost session", "restart")
		}
		count := 20
		if testing.Short() || !ci.Full() {
			count = 5
		}
		for n := range count {
			kind, i := kinds[random.IntN(len(kinds))], s.busiest()
			if random.IntN(2) == 0 {
				i = random.IntN(s.Replicas)
			}
			faults[kind](s, i)
			s.checkShares(fmt.Sprintf("fault %d (%s of replica %d)", n+1, kind, i))
			time.Sleep(15 * time.Minute)
		}
	})
}

// Ensures that deploys, whose grants are short too, are not taken for replicas that keep restarting.
func TestSpread_DeploysInARow(t *testing.T) {
	testenv.SkipSlow(t)
	seeds(t, 18, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := newService(t, mix{Replicas: 2 + int(seed%9), Singletons: 1 + random.IntN(200)}, seed)
		defer s.close()
		s.startAll()
		s.settle()
		for n := range 6 {
			order := s.shuffled()
			if random.IntN(2) == 0 { // the oldest waiter then outlasts two deploys
				order = slices.Clone(s.replicas)
				slices.Reverse(order)
			}
			s.deploy(order, random.IntN(3) == 0)
			s.checkShares(fmt.Sprint("deploy ", n+1))
		}
		s.Crash(s.busiest())
		if s.Replicas > 2 {
			s.checkShares("a crash")
		}
	})
}

// Ensures that replicas that keep losing a key, and so have the least work, do not pass it among
// themselves while a healthy replica waits.
func TestSpread_UnstableReplicas(t *testing.T) {
	testenv.SkipSlow(t)
	for kind, fault := range faults {
		t.Run(kind, func(t *testing.T) {
			seeds(t, 4, func(t *testing.T, seed uint64) {
				const healthy = 0
				unstable := 2 + int(seed-1)%4
				s := readyService(t, unstable+1)
				defer s.close()
				for k := range 5 {
					s.run(healthy, fmt.Sprint("busy", k), s.work)
				}
				var mu sync.Mutex
				var owners []int
				declare := func(i int) {
					s.run(i, "k", func(ctx context.Context, l *coord.Lease) error {
						mu.Lock()
						owners = append(owners, i)
						mu.Unlock()
						return s.work(ctx, l)
					})
				}
				for i := range unstable + 1 {
					time.Sleep(time.Second)
					declare(unstable - i)
				}
				limit := unstable
				if kind == "restart" {
					limit += 3 // four orderly ends count as one turn
				}
				for {
					time.Sleep(time.Duration(1+s.random.IntN(4)) * time.Minute)
					mu.Lock()
					history := slices.Clone(owners)
					mu.Unlock()
					owner := history[len(history)-1]
					if owner == healthy {
						return
					}
					if len(history) > limit {
						t.Fatalf("the owners were %v, want the healthy replica after at most %d", history, limit)
					}
					before := s.Node(owner)
					fault(s, owner)
					if s.Node(owner) != before {
						declare(owner)
					}
				}
			})
		})
	}
}
