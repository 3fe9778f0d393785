// The tests of this file run in a bubble.

package apptest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/miwtest"
)

// tenant is a value that == cannot compare.
type tenant struct {
	password string
	weight   float64
	hosts    []string
	limits   map[string]int
}

func tenantsOf(password string, keys ...string) map[string]tenant {
	values := make(map[string]tenant, len(keys))
	for _, key := range keys {
		values[key] = tenant{password: password, hosts: []string{key}, limits: map[string]int{"rows": 1}}
	}
	return values
}

func holdTenant(ctx context.Context, _ string, _ tenant, l *miwnode.Lease) error { return hold(ctx, l) }

// tenantService is a Keyed on every node. It records the runs, and routes /api/KEY.
type tenantService struct {
	t     *testing.T
	mu    sync.Mutex
	keyed map[int]*miwnode.Keyed[tenant]
	runs  []string // "KEY PASSWORD TOKEN"
}

func deployTenants(t *testing.T, c *miwtest.Cluster, work func(context.Context, tenant, *miwnode.Lease) error, options ...func(*miwnode.KeyedConfig[tenant])) *tenantService {
	s := &tenantService{t: t, keyed: map[int]*miwnode.Keyed[tenant]{}}
	c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app := n.App()
		k := app.Keyed("tenants", func(ctx context.Context, key string, value tenant, l *miwnode.Lease) error {
			s.mu.Lock()
			s.runs = append(s.runs, fmt.Sprint(key, " ", value.password, " ", l.Token()))
			s.mu.Unlock()
			return work(ctx, value, l)
		}, options...)
		s.mu.Lock()
		s.keyed[n.Index()] = k
		s.mu.Unlock()
		n.Serve(k.ByKey().Route(func(r *http.Request) string { return strings.TrimPrefix(r.URL.Path, "/api/") }))
		return app.Run(ctx)
	})
	synctest.Wait()
	return s
}

func holdValue(ctx context.Context, _ tenant, l *miwnode.Lease) error { return hold(ctx, l) }

func (s *tenantService) on(node int) *miwnode.Keyed[tenant] {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keyed[node]
}

// set calls Set on the nodes, or on all.
func (s *tenantService) set(values map[string]tenant, nodes ...int) {
	s.t.Helper()
	for i := 0; s.on(i) != nil; i++ {
		if len(nodes) > 0 && !slices.Contains(nodes, i) {
			continue
		}
		if err := s.on(i).Set(values); err != nil {
			s.t.Fatal(err)
		}
	}
}

// runsWithin waits for d, and returns the runs that have begun since the last call.
func (s *tenantService) runsWithin(d time.Duration) []string {
	time.Sleep(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	runs := s.runs
	s.runs = nil
	return runs
}

func TestKeyed_ChangedValueRestartsItsRunUnderTheSameLease(t *testing.T) {
	t.Parallel()
	log := new(leaseLog)
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployTenants(t, c, func(ctx context.Context, value tenant, l *miwnode.Lease) error {
			defer time.Sleep(2 * time.Second)
			return miwnode.Serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, value.password) }))
		}, func(c *miwnode.KeyedConfig[tenant]) {
			c.Weight = func(v tenant) float64 { return v.weight }
			c.Labels = func(v tenant) map[string]string { return map[string]string{"host": v.hosts[0]} }
		})
		s.set(tenantsOf("secret-1", "a", "b", "c"))
		s.runsWithin(10 * time.Second)
		s.set(tenantsOf("secret-1", "a", "b", "c"))
		if runs := s.runsWithin(5 * time.Second); len(runs) > 0 {
			t.Errorf("equal values restart %q", runs)
		}

		before, _ := c.Node(0).View().Lease("tenants/b")
		changed := tenantsOf("secret-1", "a", "c")
		changed["b"] = tenant{password: "secret-2", weight: 1.25, hosts: []string{"db2"}}
		s.set(changed)
		time.Sleep(time.Millisecond)
		var requests sync.WaitGroup
		for i := range c.Len() {
			requests.Go(func() {
				if status, body, _ := send(c, i, "GET", "/b", ""); status != 200 || body != "secret-2" {
					t.Errorf("a request to node %d during the restart got %d %q", i, status, body)
				}
			})
		}
		requests.Wait()
		if runs, want := s.runsWithin(5*time.Second), fmt.Sprint("b secret-2 ", before.Token); !slices.Equal(runs, []string{want}) {
			t.Errorf("the change started %q, want %q", runs, want)
		}
		g, _ := c.Node(0).View().Group("tenants")
		if spec, _ := g.Wanted("b"); spec.Weight != 1.25 || !slices.Equal(spec.Labels, []fsm.Label{{Key: "host", Value: "db2"}}) {
			t.Errorf("b is declared as %+v", spec)
		}
		if value, ok := s.on(0).Get("b"); !ok || value.password != "secret-2" {
			t.Errorf("Get returns %v, %v", value, ok)
		}

		var state bytes.Buffer
		if err := c.Node(0).View().Snapshot(&state); err != nil || bytes.Contains(state.Bytes(), []byte("secret-")) {
			t.Errorf("the state has a value, or cannot be written: %v", err)
		}
		if got := log.matching("secret-|" + anyWarning); len(got) > 0 {
			t.Errorf("the log has a value or a warning:\n%s", got)
		}
	}, func(c *miwtest.Config) { c.Log = log.logger() })
}

func TestKeyed_RunThatIgnoresTheChangeIsCanceled(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployTenants(t, c, func(_ context.Context, _ tenant, l *miwnode.Lease) error {
			<-l.Context().Done()
			return l.Context().Err()
		}, func(c *miwnode.KeyedConfig[tenant]) { c.DrainTimeout = 3 * time.Second })
		s.set(tenantsOf("1", "a"))
		first := s.runsWithin(5 * time.Second)
		s.set(tenantsOf("2", "a"))
		s.set(tenantsOf("3", "a"))
		if runs := s.runsWithin(2 * time.Second); len(runs) > 0 {
			t.Errorf("%q began before the drain timeout", runs)
		}
		if runs, want := s.runsWithin(10*time.Second), strings.Replace(first[0], "a 1", "a 3", 1); !slices.Equal(runs, []string{want}) {
			t.Errorf("the changes started %q, want %q", runs, want)
		}
	}, oneNode)
}

func TestKeyed_KeyThatReturnsAtOnceGetsItsNewValue(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployTenants(t, c, holdValue)
		s.set(tenantsOf("1", "a", "b"))
		s.runsWithin(5 * time.Second)
		s.set(tenantsOf("1", "b"))
		s.set(map[string]tenant{"a": {password: "2"}, "b": tenantsOf("1", "b")["b"]})
		if runs := s.runsWithin(time.Second); len(runs) == 0 || !strings.HasPrefix(runs[len(runs)-1], "a 2 ") {
			t.Errorf("the runs are %q", runs)
		}
	}, oneNode)
}

func TestKeyed_ValueThatChangesDuringAroundIsNotRun(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployTenants(t, c, holdValue)
		s.set(tenantsOf("1", "a"))
		c.WaitOwner("tenants/a")
		s.set(tenantsOf("2", "a"))
		if runs := s.runsWithin(5 * time.Second); len(runs) != 1 || !strings.HasPrefix(runs[0], "a 2 ") {
			t.Errorf("the runs are %q", runs)
		}
	}, oneNode, withAround(func(ctx context.Context, _ miwnode.RunInfo, run func(context.Context) error) error {
		time.Sleep(time.Second)
		return run(ctx)
	}))
}

func TestKeyed_RefusedKeys(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s := deployTenants(t, c, holdValue)
		s.set(tenantsOf("1", "a"))
		s.runsWithin(5 * time.Second)
		for _, keys := range [][]string{{""}, append(tenantKeys(fsm.MaxWorkloads, 0, 0), "a")} {
			err := s.on(0).Set(tenantsOf("2", keys...))
			if value, _ := s.on(0).Get("a"); err == nil || value.password != "1" || len(s.runsWithin(2*time.Second)) > 0 {
				t.Errorf("a list that is refused as a whole returns %v, and leaves %+v", err, value)
			}
		}
		err := s.on(0).Set(tenantsOf("3", "a", ""))
		if _, listed := s.on(0).Get(""); err == nil || listed || len(s.runsWithin(2*time.Second)) != 1 {
			t.Errorf("a list with one invalid key returns %v; that key is listed: %v", err, listed)
		}
		wantAttention(t, c, "refused tenants")
		s.set(tenantsOf("3", "a"))
		time.Sleep(2 * time.Second)
		wantAttention(t, c)
	}, oneNode)
}

// limit has a NaN, which reflect.DeepEqual finds unequal to itself.
type limit struct{ rate float64 }

func (l limit) Equal(other limit) bool {
	return math.Float64bits(l.rate) == math.Float64bits(other.rate)
}

func TestKeyed_UsesTheEqualMethod(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		var runs atomic.Int32
		deploy(c, func(_ int, app *miwnode.App) {
			app.Keyed("limits", func(ctx context.Context, _ string, _ limit, l *miwnode.Lease) error {
				runs.Add(1)
				return hold(ctx, l)
			}).Poll(time.Second, func(context.Context) (map[string]limit, error) { return map[string]limit{"a": {math.NaN()}}, nil })
		})
		if time.Sleep(10 * time.Second); runs.Load() != 1 {
			t.Errorf("%d runs, want 1", runs.Load())
		}
	}, oneNode)
}

func TestKeyed_InvalidDeclarations(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		app := c.Node(0).App()
		load := func(context.Context) (map[string]tenant, error) { return nil, nil }
		if app.Keyed[tenant]("nil", nil).Set(tenantsOf("1", "a")) == nil {
			t.Error("Set succeeds on an invalid declaration")
		}
		app.Keyed("drainable", holdTenant, func(c *miwnode.KeyedConfig[tenant]) {
			c.Drainable = func(miwnode.Workload) coord.Drainable { return nil }
		})
		app.Keyed("interval", holdTenant).Poll(0, load)
		twice := app.Keyed("twice", holdTenant)
		twice.Poll(time.Second, load)
		twice.Poll(time.Second, load)
		err := app.Run(t.Context())
		for _, want := range []string{`"nil": the function is nil`, `"drainable": a Drainable`, `"interval": the interval is 0s`, `"twice" is declared twice`} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("Run returns %v, want %q", err, want)
			}
		}
	}, oneNode)
}

func TestKeyed_TenThousandKeys(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s, keys := deployTenants(t, c, holdValue), tenantKeys(10000, 0, 0)
		s.set(tenantsOf("1", keys...))
		if runs := s.runsWithin(10 * time.Second); len(runs) != len(keys) {
			t.Fatalf("%d runs, want %d", len(runs), len(keys))
		}
		revision := c.Node(0).View().Revision()
		values := tenantsOf("1", keys...)
		s.set(values)
		if runs := s.runsWithin(2 * time.Second); len(runs) > 0 {
			t.Errorf("equal values restart %d runs", len(runs))
		}
		values[keys[4711]] = tenant{password: "2"}
		s.set(values)
		if runs := s.runsWithin(2 * time.Second); len(runs) != 1 || !strings.HasPrefix(runs[0], keys[4711]+" 2 ") {
			t.Errorf("one changed value starts %q", runs)
		}
		if got := c.Node(0).View().Revision(); got != revision {
			t.Errorf("the revision has gone from %d to %d", revision, got)
		}
	}, oneNode)
}

func TestKeyed_RebalancingWaitsWhileTheListsDiffer(t *testing.T) {
	t.Parallel()
	keys := tenantKeys(200, 0, 0)
	var remaining []string
	for i, key := range keys {
		if i%4 != 0 {
			remaining = append(remaining, key)
		}
	}
	// restarts returns how many of the remaining keys restart if the replicas learn of a removal gap apart.
	restarts := func(gap time.Duration) (n int) {
		miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
			s := deployTenants(t, c, holdValue)
			s.set(tenantsOf("1", keys...))
			s.runsWithin(10 * time.Second)
			for i := range c.Len() {
				s.set(tenantsOf("1", remaining...), i)
				time.Sleep(gap)
			}
			for _, run := range s.runsWithin(20 * time.Second) {
				if key, _, _ := strings.Cut(run, " "); slices.Contains(remaining, key) {
					n++
				}
			}
			for i := range c.Len() {
				if own := len(slices.DeleteFunc(c.Keys(i), func(key string) bool { return !strings.HasPrefix(key, "tenants/") })); own != 50 {
					t.Errorf("node %d ends with %d keys, want 50", i, own)
				}
			}
		})
		return n
	}
	n := restarts(4 * time.Second)
	if t.Logf("%d other keys restart", n); n > 19 {
		t.Errorf("%d other keys restart, want at most 19", n)
	}
}

func TestKeyed_DifferentListsDelayOnlyRebalancing(t *testing.T) {
	t.Parallel()
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		s, keys := deployTenants(t, c, holdValue), tenantKeys(6, 0, 0)
		s.set(tenantsOf("1", keys...), 0)
		s.runsWithin(5 * time.Second)
		s.set(tenantsOf("1", append(keys, "new")...), 1)
		if runs := s.runsWithin(2 * time.Second); len(runs) != 1 || !strings.HasPrefix(runs[0], "new ") {
			t.Fatalf("the runs are %q, want only that of the key without an owner", runs)
		}
		if runs := s.runsWithin(27 * time.Second); len(runs) > 0 {
			t.Fatalf("%q began within 30 s", runs)
		}
		if runs := s.runsWithin(10 * time.Second); len(runs) < 2 {
			t.Fatalf("after 30 s the runs are %q, want a rebalancing", runs)
		}

		s.set(tenantsOf("1", keys...), 1)
		time.Sleep(5 * time.Second)
		s.set(tenantsOf("1", append(keys, "other")...), 2)
		time.Sleep(time.Second)
		c.Drain(0)
		if time.Sleep(2 * time.Second); len(running(c, "tenants/")) != 7 || len(c.Keys(0)) > 0 {
			t.Errorf("after a drain %q run, and %q on the drained node", running(c, "tenants/"), c.Keys(0))
		}
	})
}
