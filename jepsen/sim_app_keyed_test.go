// The replicas of this file run in a bubble.

package jepsen_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
)

// appTenants are the lease keys that every replica declares. A third one comes and goes.
var appTenants = []string{"tenants/a", "tenants/b"}

// appTenant is a value that == cannot compare.
type appTenant struct{ versions []int }

// appTenantTable is the App.Keyed of one replica. Its values change at random.
type appTenantTable struct {
	r     *appReplica
	keyed *miwnode.Keyed[appTenant]

	mu         sync.Mutex
	set        map[string]int // the versions in the last Set that has returned
	setAt      time.Time
	goroutines map[uint64]int // of Lease.Go, by token
	last       map[uint64]int // the version of the last run, by token
}

func newAppTenantTable(r *appReplica) *appTenantTable {
	t := &appTenantTable{r: r, goroutines: map[uint64]int{}, last: map[uint64]int{}}
	t.keyed = r.app.Keyed("tenants", t.run)
	t.supply(map[string]int{"a": 1, "b": 1})
	return t
}

func (t *appTenantTable) supply(versions map[string]int) {
	values := map[string]appTenant{}
	for key, version := range versions {
		values[key] = appTenant{[]int{version}}
	}
	if err := t.keyed.Set(values); err != nil {
		t.r.t.Error(err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.set, t.setAt = maps.Clone(versions), time.Now()
}

func (t *appTenantTable) changeAtRandom(ctx context.Context) {
	versions := map[string]int{"a": 1, "b": 1}
	for next := 2; sleeps(ctx, t.r.millis(1, 1500)) && !t.r.calm.Load(); next++ {
		key := []string{"a", "b", "c"}[t.r.intN(3)]
		if versions[key] = next; key == "c" && t.r.intN(2) == 0 {
			delete(versions, key)
		}
		t.supply(versions)
	}
}

// run does its work in a goroutine that is slow to stop. The check of overlaps sees that goroutine,
// and not the function.
func (t *appTenantTable) run(ctx context.Context, key string, value appTenant, l *miwnode.Lease) error {
	r := t.r
	t.checkValue(key, value.versions[0], l.Token())
	t.goUnder(l, func(ctx context.Context) error {
		run := r.beginDeclared(l)
		if run == nil {
			return context.Canceled
		}
		defer run.Stop()
		for sleeps(ctx, r.millis(100, 400)) {
			r.record.advance(l.Key())
		}
		time.Sleep(r.millis(1, 100))
		return context.Cause(ctx)
	})
	t.goUnder(l, func(ctx context.Context) error {
		if !sleeps(ctx, r.millis(100, 20000)) || r.calm.Load() {
			return nil
		}
		r.record.count(countGoFailed)
		if r.intN(2) == 0 {
			panic("the goroutine panics")
		}
		return errors.New("the goroutine fails")
	})
	for r.work(ctx, l, time.Hour) {
	}
	return nil
}

func (t *appTenantTable) checkValue(key string, version int, token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	concurrent := time.Now().Equal(t.setAt)
	t.r.record.require(version >= t.set[key] || concurrent, checkValues, "%s ran %s with version %d after it had set %d", t.r.p.proc, key, version, t.set[key])
	if previous, ok := t.last[token]; ok && previous != version {
		t.r.record.count(countNewValues)
	}
	t.last[token] = version
}

// goUnder is l.Go for a goroutine that checkRelease counts.
func (t *appTenantTable) goUnder(l *miwnode.Lease, f func(context.Context) error) {
	add := func(n int) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.goroutines[l.Token()] += n
	}
	add(1)
	started := l.Go(func(ctx context.Context) error {
		defer add(-1)
		return f(ctx)
	})
	t.r.record.require(started, checkGoroutines, "%s: Go started nothing in a run of %s", t.r.p.proc, l.Key())
}

func (t *appTenantTable) checkRelease(op *fsm.Release) {
	if !strings.HasPrefix(op.Key, "tenants/") {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	left := t.goroutines[op.Token]
	t.r.record.require(left == 0, checkGoroutines, "%s released %s while %d of its goroutines ran", t.r.p.proc, op.Key, left)
}
