package miwnode

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// KeyedConfig configures [App.Keyed]. Zero fields use their defaults.
type KeyedConfig[T any] struct {
	// Weight returns the load of a key relative to the others. The default is 1.
	Weight func(T) float64
	// Labels returns the labels of a key. Unlike its value, they are stored in the cluster and shown
	// to operators.
	Labels func(T) map[string]string
	// GroupConfig has the other settings. Drainable is refused: use the lease's Draining or UntilDrain.
	GroupConfig
}

// Keyed is a group whose keys have values, such as tenants with their settings. It is safe for
// concurrent use.
type Keyed[T any] struct {
	group  *Group
	work   func(ctx context.Context, key string, value T, l *Lease) error
	cfg    KeyedConfig[T]
	polled atomic.Bool // Poll has been called

	// entries has the keys that the group declares. The map is replaced, and never changed.
	entries atomic.Pointer[map[string]*keyedEntry[T]]

	mu       sync.Mutex // serializes changes of entries
	sets     uint64     // counts the calls of Set
	complete bool       // the last list was applied without an error
}

// keyedEntry is one value of a key.
type keyedEntry[T any] struct {
	value    T
	outdated chan struct{} // closed when the key has another value, or none
}

// Keyed is like [App.Group], but each key has a value, which work receives. [Keyed.Set] or [Keyed.Poll]
// supplies the keys and their values.
//
//	tenants := app.Keyed("tenants", func(ctx context.Context, id string, t Tenant, l *miwnode.Lease) error {
//		return miwnode.Serve(ctx, l, newHandler(t))
//	})
//	tenants.Poll(5*time.Second, loadTenants)
//
// When the value of a key changes, its run is asked to finish as in a drain, and starts again with the new
// value under the same lease. Routed requests wait meanwhile.
//
// Values stay in the memory of this replica, so they may hold passwords. They are compared with their
// method Equal(T) bool if they have one, and otherwise with [reflect.DeepEqual]. They are not copied:
// do not change a value, or anything that it points to, once it is supplied.
func (a *App) Keyed[T any](name string, work func(ctx context.Context, key string, value T, l *Lease) error, options ...func(*KeyedConfig[T])) *Keyed[T] {
	k := &Keyed[T]{work: work, cfg: KeyedConfig[T]{GroupConfig: a.groupDefaults()}}
	k.entries.Store(new(map[string]*keyedEntry[T]))
	err := usercode.Apply(&k.cfg, options)
	switch {
	case err != nil:
	case work == nil:
		err = errNilFunc
	case k.cfg.Drainable != nil:
		err = errors.New("a Drainable would not learn of a changed value: use the lease's Draining or UntilDrain")
	}
	k.group = a.newGroup(name, k.cfg.GroupConfig, k.run)
	k.group.keys.MarkNamed()
	k.group.register(err, func() error {
		k.group.awaitKeys("Set", k.polled.Load) // Poll has a probe check of its own
		return nil
	})
	return k
}

// ByKey returns a Router for which an ID is one of the keys.
func (k *Keyed[T]) ByKey() *Router { return k.group.ByKey() }

// Get returns the value that this replica has for a key, whether or not it runs the key.
func (k *Keyed[T]) Get(key string) (value T, ok bool) {
	if e := k.entry(key); e != nil {
		return e.value, true
	}
	return value, false
}

func (k *Keyed[T]) entry(key string) *keyedEntry[T] { return (*k.entries.Load())[key] }

// Set replaces the keys that this replica declares and their values, before or during Run. It restarts
// the runs on this replica whose values have changed. Every replica must call Set after it starts, and
// when the values change. Otherwise Set behaves like [Group.SetWorkloads]: it does not wait, sends
// nothing for the same keys, and applies the valid keys even if it returns an error.
func (k *Keyed[T]) Set(values map[string]T) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.sets++
	return k.apply(values)
}

// apply implements Set. k.mu must be held.
func (k *Keyed[T]) apply(values map[string]T) error {
	before := *k.entries.Load()
	changed := map[string]*keyedEntry[T]{}
	for key, value := range values {
		if e := before[key]; e == nil || !equalValues(e.value, value) {
			changed[key] = &keyedEntry[T]{value: value, outdated: make(chan struct{})}
		}
	}
	if k.complete && len(changed) == 0 && len(values) == len(before) {
		return nil
	}
	after := make(map[string]*keyedEntry[T], len(values))
	for key := range values {
		after[key] = cmp.Or(changed[key], before[key])
	}

	err := k.group.SetWorkloads(k.workloads(values))
	k.complete = err == nil
	if err != nil {
		declared, listRefused := k.group.declaredKeys()
		if listRefused {
			return err
		}
		maps.DeleteFunc(after, func(key string, _ *keyedEntry[T]) bool {
			_, ok := declared[key]
			return !ok
		})
	}
	k.entries.Store(&after)
	for key, e := range before {
		if after[key] != e {
			close(e.outdated)
		}
	}
	return err
}

// workloads returns the declarations of the keys. They are sorted, so that the same list gets the same error.
func (k *Keyed[T]) workloads(values map[string]T) []Workload {
	workloads := make([]Workload, 0, len(values))
	for _, key := range slices.Sorted(maps.Keys(values)) {
		w := Workload{Key: key}
		if k.cfg.Weight != nil {
			w.Weight = k.cfg.Weight(values[key])
		}
		if k.cfg.Labels != nil {
			w.Labels = k.cfg.Labels(values[key])
		}
		workloads = append(workloads, w)
	}
	return workloads
}

func equalValues[T any](x, y T) bool {
	if reflect.DeepEqual(x, y) {
		return true
	}
	comparer, ok := any(x).(interface{ Equal(T) bool })
	return ok && comparer.Equal(y)
}

// removedInterval is how often a run whose key was removed checks whether the key is back. Usually the
// drain of the key arrives first.
const removedInterval = 20 * time.Millisecond

// run is the work of the group. It calls k.work for one value after another.
func (k *Keyed[T]) run(ctx context.Context, w Workload, l *Lease) error {
	for {
		e, pause := k.entry(w.Key), removedInterval
		if e != nil {
			result := k.call(ctx, w.Key, e, l)
			stopping := ctx.Err() != nil || syncutil.IsClosed(l.Draining())
			if stopping || !syncutil.IsClosed(e.outdated) {
				return result.Err
			}
			k.reportStopError(l, result)
			pause = 0
		}
		if !l.Sleep(ctx, pause) { // it also waits until the lease is valid
			return nil
		}
	}
}

// call runs the work with one value, and asks it to finish when that is outdated.
func (k *Keyed[T]) call(ctx context.Context, key string, e *keyedEntry[T], l *Lease) work.Result {
	options := work.Call{Reload: e.outdated, ReloadReason: "the value of its key was changed or removed", OwnContext: true}
	return coord.Call(ctx, l, options, k.group.app.wrap("workload", k.group.name, func(ctx context.Context, l *Lease) error {
		if k.entry(key) != e { // Around may have taken long
			<-e.outdated
			return nil
		}
		return k.work(ctx, key, e.value, l)
	}))
}

// reportStopError logs the error of a run that was asked to finish for a new value. As in a drain, it
// does not delay the next run.
func (k *Keyed[T]) reportStopError(l *Lease, r work.Result) {
	if r.Clean {
		return
	}
	log := k.group.app.svc.Log.With("key", l.Key(), "token", l.Token())
	if p, ok := errors.AsType[*usercode.PanicError](r.Err); ok {
		log = log.With("stack", string(p.Stack))
	}
	log.Warn("run failed while stopping", "cause", r.Cause, "error", r.Err)
}
