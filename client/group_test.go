package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
)

// The tests of this file sleep in a bubble.

// shards is a group whose runs take a while to stop, and fail the test if they overlap.
type shards struct {
	c      *cluster
	mu     sync.Mutex
	owners map[string]string // member by workload
	tokens map[string]uint64
}

func newShards(c *cluster, n int) *shards {
	g := Group{Name: "g", Assigner: "balanced"}
	for i := range n {
		g.Workloads = append(g.Workloads, Workload{Key: fmt.Sprint(i)})
	}
	must(c.t, c.client(Config{}).PutGroup(c.t.Context(), g))
	return &shards{c: c, owners: map[string]string{}, tokens: map[string]uint64{}}
}

// join makes p a member until the returned function is called.
func join(p *process, m Member, run WorkloadFunc) (leave func()) {
	t := p.cluster.t
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := p.Join(ctx, m, run); err != nil {
			t.Errorf("join: %v", err)
		}
	})
	t.Cleanup(wg.Wait)
	return func() {
		cancel()
		wg.Wait()
	}
}

func (s *shards) join(p *process, stopping time.Duration) (leave func()) {
	return join(p, Member{Group: "g"}, func(ctx context.Context, workload string, l *Lease) error {
		s.mu.Lock()
		if owner := s.owners[workload]; owner != "" || l.Token() <= s.tokens[workload] {
			s.c.t.Errorf("%s starts %s with token %d; its owner is %q, its token %d", p.cfg.Name, workload, l.Token(), owner, s.tokens[workload])
		}
		s.owners[workload], s.tokens[workload] = p.cfg.Name, l.Token()
		s.mu.Unlock()
		<-ctx.Done()
		time.Sleep(stopping)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.owners, workload)
		return ctx.Err()
	})
}

// await waits until the members run the given numbers of workloads.
func (s *shards) await(want map[string]int) {
	s.c.t.Helper()
	s.c.Until(3*time.Minute, fmt.Sprint("the shares ", want), func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		got := map[string]int{}
		for _, owner := range s.owners {
			got[owner]++
		}
		return maps.Equal(got, want)
	})
}

// Each run needs longer than a TTL to stop, so only its release can let the workload move.
func TestJoin_Handover(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		s := newShards(c, 4)
		leave := s.join(c.client(Config{Name: "a"}), 12*time.Second)
		s.await(map[string]int{"a": 4})
		s.join(c.client(Config{Name: "b"}), 12*time.Second)
		s.await(map[string]int{"a": 2, "b": 2})

		var g wire.Group
		c.call("GET", "/v1/groups/g", "", &g)
		c.call("POST", "/v1/instances/"+g.Members[1].InstanceID+"/drain", "", nil)
		s.await(map[string]int{"a": 4})
		c.call("POST", "/v1/instances/"+g.Members[1].InstanceID+"/undrain", "", nil)
		s.await(map[string]int{"a": 2, "b": 2})

		leave()
		s.await(map[string]int{"b": 4})
		c.call("GET", "/v1/groups/g", "", &g)
		equal(t, "members", len(g.Members), 1)
		for _, w := range g.Workloads {
			equal(t, "failure of a run that was asked to stop", w.Failure, nil)
		}
	})
}

// Members lose requests, responses and sessions at random, and join again.
func TestJoin_Faults(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		s := newShards(c, 6)
		var members []*process
		for _, name := range []string{"a", "b", "c"} {
			p := c.client(Config{Name: name})
			members = append(members, p)
			s.join(p, 900*time.Millisecond)
		}
		s.await(map[string]int{"a": 2, "b": 2, "c": 2})
		random := rand.New(rand.NewPCG(1, 2))
		sometimes := func(int, *http.Request) bool { return rand.N(2) == 0 }
		faults := []fault{nil, nil, refuse, hang, loseResponse, when(sometimes, hang), when(sometimes, loseResponse)}
		for range 40 {
			members[random.IntN(3)].inject(faults[random.IntN(len(faults))])
			time.Sleep(time.Duration(random.IntN(6000)) * time.Millisecond)
		}
		for _, p := range members {
			p.inject(nil)
		}
		s.await(map[string]int{"a": 2, "b": 2, "c": 2})
	})
}

func TestJoin_OpensOneInstance(t *testing.T) {
	for name, f := range map[string]fault{
		"responses are lost":        when(first(2, "/sessions"), loseResponse),
		"the table of keys is full": when(hasIdempotencyKey, respond(429, `{"error":{"code":"overloaded"}}`)),
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				s, p := newShards(c, 1), c.client(Config{Name: "p"})
				p.inject(f)
				s.join(p, 0)
				s.await(map[string]int{"p": 1})
				var all wire.Instances
				c.call("GET", "/v1/instances", "", &all)
				equal(t, "instances beside the nodes", len(all.Instances)-c.Len(), 1)
			})
		})
	}
}

// A node whose replica lags may still list a workload that the member has released.
func TestJoin_IgnoresAStaleGrant(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		s, p := newShards(c, 1), c.client(Config{Name: "p"})
		s.join(p, 0)
		s.await(map[string]int{"p": 1})
		old := c.token("g/0")
		stale := fmt.Sprintf(`{"revision":%d,"trusted_for":"9s","leases":[{"key":"g/0","token":%d,"state":"held","workload":"0"}]}`, c.Node(2).View().Revision(), old)
		c.call("POST", "/v1/groups/g/pause", `{"workload":"0"}`, nil)
		time.Sleep(10 * time.Second)
		p.inject(when(first(1, "/keepalive"), respond(200, stale)))
		time.Sleep(10 * time.Second) // a second start under the old token would fail the test
		s.await(map[string]int{})
	})
}

func TestJoin_RunEnds(t *testing.T) {
	for want, end := range map[string]func() error{
		"disk full":                  func() error { return errors.New("disk full") },
		"panic: wrong":               func() error { panic("wrong") },
		"a nil *client.pointerError": func() error { return (*pointerError)(nil) },
		"Goexit":                     func() error { runtime.Goexit(); return nil },
	} {
		t.Run(want, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				newShards(c, 2)
				var calls atomic.Int64
				tokens := make(chan uint64, 3)
				join(c.client(Config{}), Member{Group: "g", Workloads: []string{"1"}}, func(ctx context.Context, workload string, l *Lease) error {
					if workload != "1" || l.Key() != "g/1" {
						t.Errorf("got workload %s with the key %s", workload, l.Key())
					}
					tokens <- l.Token()
					switch calls.Add(1) {
					case 1:
						return nil
					case 2:
						return end()
					}
					<-ctx.Done()
					return nil
				})
				first := <-tokens
				equal(t, "token after a success", <-tokens, first)
				equal(t, "a failure ends the grant", <-tokens > first, true)
				var g wire.Group
				c.call("GET", "/v1/groups/g", "", &g)
				if f := g.Workloads[1].Failure; f == nil || !strings.Contains(f.Error, want) {
					t.Errorf("failure %+v, want %q", f, want)
				}
			})
		})
	}
}

func TestJoin_FailuresAreForgotten(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		const n = 300 // more than one planning pass clears
		newShards(c, n)
		var failed sync.Map
		var running atomic.Int64
		join(c.client(Config{}), Member{Group: "g"}, func(ctx context.Context, workload string, _ *Lease) error {
			if _, again := failed.LoadOrStore(workload, true); !again {
				return errors.New("transient")
			}
			running.Add(1)
			<-ctx.Done()
			return nil
		})
		failing := func() (count int) {
			g, _ := c.Node(2).View().Group("g")
			for w := range g.Workloads("") {
				if w.Failure != nil {
					count++
				}
			}
			return count
		}
		c.Until(time.Minute, "the retries", func() bool { return running.Load() == n })
		time.Sleep(50 * time.Second)
		equal(t, "failing after 50s", failing(), n)
		time.Sleep(11 * time.Second)
		equal(t, "failing after 61s", failing(), 0)
	})
}

func TestJoin_DrainsWhenItsContextEnds(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		newShards(c, 1)
		running := make(chan *Lease)
		leave := join(c.client(Config{DrainTimeout: 30 * time.Second}), Member{Group: "g"}, func(ctx context.Context, _ string, l *Lease) error {
			running <- l
			<-l.Draining()
			time.Sleep(20 * time.Second)
			if ctx.Err() != nil || !l.Valid() {
				t.Errorf("the lease ended during the drain: %v", context.Cause(ctx))
			}
			return nil
		})
		<-running
		leave()
		equal(t, "token", c.token("g/0"), 0)
	})
}

func TestJoin_Refused(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		equal(t, "code", codeOf(p.Join(t.Context(), Member{Group: "missing"}, nil)), "not_found")
		equal(t, "code", codeOf(p.Join(t.Context(), Member{}, nil)), "invalid_argument")
		equal(t, "code", codeOf(p.PutGroup(t.Context(), Group{Name: "g", Assigner: "none"})), "invalid_argument")

		must(t, p.PutGroup(t.Context(), Group{Name: "empty"}))
		none := Member{Group: "empty", Workloads: []string{}}
		equal(t, "code", codeOf(p.Join(c.Context(time.Minute), none, nil)), "invalid_argument")
		time.AfterFunc(time.Second, func() { _ = p.Close() })
		wantErr(t, p.Join(t.Context(), Member{Group: "empty"}, nil), ErrClosed)
	})
}

func TestJoin_LogsTheErrorOfAStoppingRun(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		newShards(c, 2)
		var log strings.Builder
		var runs atomic.Int32
		p := c.client(Config{})
		p.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		leave := join(p, Member{Group: "g"}, func(ctx context.Context, _ string, l *Lease) error {
			state := make([]byte, 40000*runs.Add(1)) // too large for the second workload
			<-ctx.Done()
			return errors.Join(context.Cause(ctx), l.Checkpoint(context.WithoutCancel(ctx), state))
		})
		c.Until(time.Minute, "the runs", func() bool { return runs.Load() == 2 })
		leave()
		synctest.Wait()
		if got := log.String(); strings.Count(got, "failed while stopping") != 1 || !strings.Contains(got, "80000 bytes") {
			t.Errorf("log: %s", got)
		}
	})
}
