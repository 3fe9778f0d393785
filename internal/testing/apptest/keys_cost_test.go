package apptest

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// listKind is a way to declare a list of keys that changes.
type listKind struct {
	name          string
	group, prefix string // of the workloads
	small, large  int    // lengths for benchmarks
	// declare returns a function that converts keys, and returns the call that sets them.
	declare func(app *miwnode.App) func(keys []string) func() error
}

var listKinds = []listKind{
	{"SetKeys", "tenants", "", 90, 9000, func(app *miwnode.App) func([]string) func() error {
		g := app.Group("tenants", nil, holdKey)
		return func(keys []string) func() error { return func() error { return g.SetKeys(keys) } }
	}},
	{"Schedules.Set", fsm.SchedulesGroup, "reports/", 50, 5000, func(app *miwnode.App) func([]string) func() error {
		s := app.Schedules("reports", func(context.Context, string, miwnode.ScheduleRun) error { return nil })
		return func(keys []string) func() error {
			entries := make(map[string]string, len(keys))
			for _, key := range keys {
				entries[key] = "0 0 29 2 *"
			}
			return func() error { return s.Set(entries) }
		}
	}},
}

// listCluster is three replicas that declare the same list.
type listCluster struct {
	*nodetest.Cluster
	t        testing.TB
	kind     listKind
	replicas []func(keys []string) func() error
	logBytes atomic.Int64 // of all entries that the first replica has applied
}

func newListCluster(t testing.TB, kind listKind) *listCluster {
	c := &listCluster{t: t, kind: kind}
	c.Cluster = nodetest.New(t, nodetest.Config{
		Seams: func(i int, hooks *failpoint.Hooks) {
			if i == 0 {
				testhook.Attach(hooks, testhook.Hooks{Applied: func(e *raft.Log) { c.logBytes.Add(int64(len(e.Data))) }})
			}
		},
	})
	c.WaitReady()
	var apps sync.WaitGroup
	t.Cleanup(apps.Wait)
	for i := range c.Len() {
		app := service.NewApp(service.NewSimulated(c.Node(i), c.Node(i), slog.New(slog.DiscardHandler)), miwnode.Config{}).(*miwnode.App)
		c.replicas = append(c.replicas, kind.declare(app))
		apps.Go(func() { _ = app.Run(t.Context()) })
	}
	return c
}

// tenantKeys returns n keys. The first changed ones depend on the generation.
func tenantKeys(n, changed, generation int) []string {
	keys := make([]string, n)
	for i := range keys {
		if i == changed {
			generation = 0
		}
		keys[i] = fmt.Sprintf("tenant-%06d-%d", i, generation)
	}
	return keys
}

// set sets the keys on every replica, and waits until they have replaced the former ones and have owners.
func (c *listCluster) set(keys []string) {
	for _, replica := range c.replicas {
		if err := replica(keys)(); err != nil {
			c.t.Fatal(err)
		}
	}
	done := func(v *fsm.View) bool {
		g, ok := v.Group(c.kind.group)
		if !ok || g.MemberCount() != c.Len() || g.WantedCount() != len(keys) {
			return false
		}
		first, _ := g.Workload(c.kind.prefix + keys[0])
		last, _ := g.Workload(c.kind.prefix + keys[len(keys)-1])
		return first.Status == fsm.StatusActive && last.Status == fsm.StatusActive
	}
	wake, stop := c.Node(0).Watch(fsm.GroupTopic(c.kind.group))
	defer stop()
	for timeout := time.After(time.Minute); !done(c.Node(0).View()); {
		select {
		case <-wake:
		case <-timeout:
			c.t.Fatal("the keys were not replaced within a minute")
		}
	}
}

// written returns the bytes that f and its consequences add to the log. It runs in a bubble.
func (c *listCluster) written(f func()) int64 {
	time.Sleep(10 * time.Second)
	before := c.logBytes.Load()
	f()
	time.Sleep(10 * time.Second)
	return c.logBytes.Load() - before
}

func TestChangedList_WritesTheDifference(t *testing.T) {
	testenv.SkipSlow(t)
	for _, kind := range listKinds {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newListCluster(t, kind)
				c.set(tenantKeys(600, 0, 0))
				for generation := range 3 {
					if n := c.written(func() { c.set(tenantKeys(600, 1, 1+generation)) }); n > 4000 {
						t.Errorf("one key of 600 has added %d bytes to the log", n)
					}
				}
				if n := c.written(func() { c.set(tenantKeys(600, 1, 3)) }); n != 0 {
					t.Errorf("the same keys have added %d bytes to the log", n)
				}
			})
		})
	}
}

// BenchmarkChangedList sets a list on three replicas with an in-memory network. One iteration of
// "unchanged" is one call on one replica. The others last until the new keys have owners, which
// includes the planner's pauses. log-B/op is the growth of the log, which each replica stores.
func BenchmarkChangedList(b *testing.B) {
	for _, kind := range listKinds {
		for _, bc := range []struct {
			name       string
			n, changed int
		}{{"one", kind.small, 1}, {"one", kind.large, 1}, {"all", kind.large, kind.large}, {"unchanged", kind.large, 0}} {
			b.Run(fmt.Sprintf("%s/%s-of-%d", kind.name, bc.name, bc.n), func(b *testing.B) {
				c, keys := newListCluster(b, kind), tenantKeys(bc.n, 0, 0)
				c.set(keys)
				c.awaitQuiet()
				before, again := c.logBytes.Load(), c.replicas[0](keys)
				b.ReportAllocs()
				for generation := 1; b.Loop(); generation++ {
					if bc.changed > 0 {
						c.set(tenantKeys(bc.n, bc.changed, generation))
					} else if err := again(); err != nil {
						b.Fatal(err)
					}
				}
				c.awaitQuiet()
				b.ReportMetric(float64(c.logBytes.Load()-before)/float64(b.N), "log-B/op")
			})
		}
	}
}

// awaitQuiet waits until the log has not grown for two seconds.
func (c *listCluster) awaitQuiet() {
	for n := int64(-1); n != c.logBytes.Load(); {
		n = c.logBytes.Load()
		<-time.After(2 * time.Second)
	}
}
