package miwnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/route"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// Workload is a key of a group, for [Group.SetWorkloads]. It has these fields:
//
//   - Key string identifies the workload within its group.
//   - Weight float64 is its load relative to the other workloads. The default is 1.
//   - DisplayName string and Labels map[string]string describe it to operators.
type Workload = coord.Workload

// GroupConfig configures a group. Zero fields use their defaults.
type GroupConfig struct {
	// Assigner decides which replica runs which key. The default keeps the loads even with as
	// few moves as possible. Package coord/placement has others.
	Assigner placement.Assigner
	// Rebalance determines how work is stopped when its key moves away from a healthy replica.
	// It starts as graceful: the work has DrainTimeout to finish.
	Rebalance coord.Rebalance
	// MaxMoves limits the keys that move at once to even out the loads. The default is a tenth of
	// the group, but at least one.
	MaxMoves int
	// Capacity limits the sum of the weights on this replica. The default is no limit.
	Capacity float64
	// CoordinatorConfig adds the settings of the work. These are the common ones:
	//
	//   - StallTimeout and RestartDelay are like those of [SingletonConfig].
	//   - DrainTimeout is how long a run may continue after it is asked to finish. The default is
	//     the node's drain timeout, 30 s.
	//   - Prepare, a func(context.Context, Workload) error, warms up a key on its next owner
	//     while the current owner keeps running.
	coord.CoordinatorConfig
}

// Group is this replica's membership in a group. It is safe for concurrent use.
type Group struct {
	app  *App
	name string
	cfg  GroupConfig
	work coord.WorkloadFunc
	err  error // of the declaration

	keys        *route.Group
	loaded      atomic.Bool        // the program has supplied its keys, even if there are none
	coordinator *coord.Coordinator // nil while there are no keys; only declare uses it

	mu      sync.Mutex                        // serializes set
	applied workloadList                      // the latest that were applied
	failed  *failedCall                       // the latest call of set, unless it succeeded
	refusal atomic.Pointer[attention.Finding] // of the latest call, or nil
}

// failedCall is the argument and the result of a call of Group.set.
type failedCall struct {
	workloadList // without positions, because the error depends on the order
	err          error
	effect       string
}

// dependsOnState reports whether the same call may succeed later.
func (c *failedCall) dependsOnState() bool { return errors.Is(c.err, route.ErrResharded) }

// workloadList is a list of workloads that the caller cannot change.
type workloadList struct {
	workloads []Workload
	positions map[string]int // by key; if it is nil, the order matters
}

// equal reports whether l has the n workloads that at returns. It does not allocate.
func (l *workloadList) equal(n int, at func(i int) Workload) bool {
	if n != len(l.workloads) || n > fsm.MaxWorkloads {
		return false
	}
	var seen [fsm.MaxWorkloads]bool
	for i := range n {
		w := at(i)
		if l.workloads[i].Key != w.Key {
			i = l.positions[w.Key]
		}
		old := &l.workloads[i]
		same := old.Key == w.Key && old.Weight == w.Weight && old.DisplayName == w.DisplayName && maps.Equal(old.Labels, w.Labels)
		if !same || seen[i] {
			return false
		}
		seen[i] = true
	}
	return true
}

// Group spreads the keys over the replicas that declare the group, and calls work for each key
// that this replica gets. The lease of a key is NAME/KEY. Otherwise work behaves like that of
// [App.Singleton].
//
// If replicas declare different keys, the group has all of them, and each runs on a replica that
// declares it. [Group.SetKeys] changes them later.
//
// keys may be empty. Until SetKeys is called, the replica then does not begin to pass its probes while
// others declare keys, which halts the rollout of a release that cannot load them. To have none, call
// SetKeys(nil).
func (a *App) Group(name string, keys []string, work func(ctx context.Context, key string, l *Lease) error, options ...func(*GroupConfig)) *Group {
	cfg := a.groupDefaults()
	err := usercode.Apply(&cfg, options)
	if err == nil && work == nil {
		err = errNilFunc
	}
	g := a.newGroup(name, cfg, func(ctx context.Context, w Workload, l *Lease) error {
		return a.call(ctx, RunInfo{Kind: "workload", Name: name, Lease: l}, func(ctx context.Context, l *Lease) error { return work(ctx, w.Key, l) })
	})
	g.register(err, func() error {
		if len(keys) > 0 {
			return g.SetKeys(keys)
		}
		g.awaitKeys("SetKeys", func() bool { return false })
		return nil
	})
	return g
}

func (a *App) groupDefaults() GroupConfig {
	return GroupConfig{Rebalance: coord.RebalanceGraceful, CoordinatorConfig: a.svc.CoordinatorConfig()}
}

// newGroup returns a group without keys. Its register method must be called next.
func (a *App) newGroup(name string, cfg GroupConfig, work coord.WorkloadFunc) *Group {
	g := &Group{app: a, name: name, cfg: cfg, work: work}
	leave := func() func() bool { return g.declare(nil) }
	g.keys = a.router.NewGroup(name, cmp.Or(cfg.DrainTimeout, a.svc.Cluster.Holder().Timing.DrainTimeout), leave)
	return g
}

// register adds the group to the App and then calls supplyKeys, unless invalid is the error of its arguments.
func (g *Group) register(invalid error, supplyKeys func() error) {
	a := g.app
	g.err = a.declare(declaration{"group", g.name}, func() error {
		if invalid != nil {
			return invalid
		}
		if isReservedGroup(g.name) {
			return errors.New("the name is reserved: choose another")
		}
		// The settings must be valid even while there are no keys.
		if _, err := g.newCoordinator([]Workload{{Key: "key"}}); err != nil {
			return err
		}
		if g.cfg.Assigner != nil {
			a.apiOptions = append(a.apiOptions, api.WithAssigner(g.name, g.cfg.Assigner))
		}
		a.svc.Go(func(ctx context.Context) {
			defer a.svc.Cluster.AddAttentionSource(g.findings)()
			g.keys.Run(ctx)
		})
		a.svc.Node.AddProbeCheck(func(bool) error { return g.keys.ProbeErr() })
		return supplyKeys()
	})
}

// awaitKeys halts a rollout until the program has supplied keys with the method call, unless it is exempt.
func (g *Group) awaitKeys(call string, exempt func() bool) {
	g.app.svc.AwaitKeys(service.AwaitedKeys{Group: g.name, Call: call, Loaded: func() bool { return g.loaded.Load() || exempt() }})
}

// SetKeys replaces the keys that this replica declares, before or during Run. Keys that remain
// keep running, and removed ones drain. A replica without keys leaves the group until it has
// some again. A key stops for good only when no replica declares it.
//
// SetKeys does not wait for the cluster, and sends nothing if the keys are the same, in any order.
//
// It applies the valid keys even if it returns an error, which lists those that are invalid or
// repeated. A list that is too long, has no valid key or comes from an invalid [Shards] changes
// nothing. The cluster's status shows an error until a later call succeeds.
//
// If [Group.ByHash] or [Group.ShardKey] is in use, a change is refused while the group has checkpoints.
// Otherwise it ends the streams in [Serve], and takes effect once the requests in flight have finished
// or the drain timeout has passed.
func (g *Group) SetKeys(keys []string) error {
	for _, key := range keys {
		if n, bad := strings.CutPrefix(key, badShards); bad {
			return g.report(fmt.Errorf("Shards(%s): the number must be between 1 and %d", n, fsm.MaxWorkloads), keysUnchanged)
		}
	}
	return g.set(len(keys), func(i int) Workload { return Workload{Key: keys[i]} })
}

// SetWorkloads is like [Group.SetKeys], for keys with weights or labels. A workload that is refused
// keeps the declaration that it had in this process, if any.
//
// If replicas declare different weights, the newest declaration wins. To balance by measurements, use
// [coord.Lease.AddLoad] instead.
func (g *Group) SetWorkloads(workloads []Workload) error {
	return g.set(len(workloads), func(i int) Workload { return workloads[i] })
}

// set declares the n workloads that at returns. It copies them only if they differ from the last call's.
func (g *Group) set(n int, at func(i int) Workload) error {
	if g.err != nil {
		return g.err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	failsAgain := g.failed != nil && !g.failed.dependsOnState() && g.failed.equal(n, at)
	if !failsAgain {
		if g.failed = nil; !g.applied.equal(n, at) {
			workloads := make([]Workload, n)
			for i := range workloads {
				workloads[i] = at(i)
				workloads[i].Labels = maps.Clone(workloads[i].Labels)
			}
			g.failed = g.applyValid(workloads)
		}
	}
	if g.failed == nil || g.failed.effect == someKeysRefused {
		g.loaded.Store(true)
	}
	if g.failed != nil {
		return g.report(g.failed.err, g.failed.effect)
	}
	g.refusal.Store(nil)
	return nil
}

// declaredKeys returns the keys that the group declares, and whether the last call of set was refused as
// a whole. The caller must not change the map.
func (g *Group) declaredKeys() (positions map[string]int, listRefused bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.applied.positions, g.err != nil || g.failed != nil && g.failed.effect == keysUnchanged
}

// applyValid applies as many of the workloads as it can. It returns nil if all are valid.
func (g *Group) applyValid(workloads []Workload) *failedCall {
	err := g.apply(workloads)
	if err == nil {
		return nil
	}
	failed := &failedCall{workloadList{workloads: workloads}, err, keysUnchanged}
	if failed.dependsOnState() {
		return failed
	}
	usable := g.usable(workloads)
	if len(usable) == 0 {
		return failed
	}
	if !g.applied.equal(len(usable), func(i int) Workload { return usable[i] }) {
		if err := g.apply(usable); err != nil {
			failed.err = errors.Join(failed.err, err)
			return failed
		}
	}
	failed.effect = someKeysRefused
	return failed
}

// usable returns the valid workloads, and the previous declarations of the others. It returns nil if
// none is valid or there are too many.
func (g *Group) usable(workloads []Workload) (usable []Workload) {
	if len(workloads) > fsm.MaxWorkloads {
		return nil
	}
	valid := map[string]bool{} // has every key
	for i, w := range workloads {
		if !valid[w.Key] {
			if valid[w.Key] = g.with(workloads[i:i+1]).Validate() == nil; valid[w.Key] {
				usable = append(usable, w)
			}
		}
	}
	if len(usable) == 0 {
		return nil
	}
	for _, previous := range g.applied.workloads {
		if ok, listed := valid[previous.Key]; listed && !ok {
			usable = append(usable, previous)
		}
	}
	return usable
}

// The effects of an error of SetKeys, as formats for the ID of the node.
const (
	someKeysRefused = "some of its keys were refused on %s"
	keysUnchanged   = "its list of keys was refused on %s, so the previous one still applies"
)

// report lists err in the cluster's status, and returns it.
func (g *Group) report(err error, effect string) error {
	text := strings.TrimPrefix(err.Error(), fmt.Sprintf("%v: group %q: ", fsm.CodeInvalidArgument, g.name))
	g.refusal.Store(&attention.Finding{
		Kind: attention.Refused, Key: g.name, Detail: fmt.Sprintf(effect, g.app.svc.Node.ID()), Quote: strings.ReplaceAll(text, "\n", "; "),
	})
	return err
}

// findings is the attention.Source of the group.
func (g *Group) findings(attention.Facts) []attention.Finding {
	if f := g.refusal.Load(); f != nil {
		return []attention.Finding{*f}
	}
	return nil
}

// apply declares workloads, which it keeps. It changes nothing if any is invalid. g.mu must be held.
func (g *Group) apply(workloads []Workload) error {
	var c *coord.Coordinator
	if len(workloads) > 0 {
		var err error
		if c, err = g.newCoordinator(workloads); err != nil {
			return err
		}
	}
	keys, positions := make([]string, len(workloads)), make(map[string]int, len(workloads))
	for i, w := range workloads {
		keys[i], positions[w.Key] = w.Key, i
	}
	if err := g.keys.SetKeys(keys, func() func() bool { return g.declare(c) }); err != nil {
		return err
	}
	g.applied = workloadList{workloads, positions}
	return nil
}

// ShardKey maps any ID, such as that of a user or a chat room, to the lease key of one of the keys
// that this replica declares. It returns "" if there are none. Use it to divide stored state by
// shard, or to check that an ID belongs to a lease.
//
// The result depends only on id, the group's name and the set of keys, so it is the same on every
// replica that declares those, in every release. Adding or removing a key moves only the IDs of
// that key. Their state does not move with them, so a call makes the keys shards, as [Group.ByHash] does.
//
// To route by ID, use ByHash, which protects the ID while the keys change.
// [App.Route] and [App.Owner] do not know the ID behind a key. They may refuse any key during a
// change, and a key from before the change still leads to the ID's former shard.
func (g *Group) ShardKey(id string) string { return g.keys.ShardKey(id) }

// badShards begins the invalid key with which Shards reports a bad number.
const badShards = "\x00shards "

// Shards returns n keys for [App.Group]: "0", "1" and so on. Run reports an error if n is not
// positive or is more than a group can have.
func Shards(n int) []string {
	if n < 1 || n > fsm.MaxWorkloads {
		return []string{badShards + strconv.Itoa(n)}
	}
	keys := make([]string, n)
	for i := range keys {
		keys[i] = strconv.Itoa(i)
	}
	return keys
}

// declare is the route.Declare for the workloads of a new coordinator, which is nil if there are none.
func (g *Group) declare(c *coord.Coordinator) (accepted func() bool) {
	switch {
	case c != nil && g.coordinator != nil:
		_ = g.coordinator.UpdateFrom(c) // they have the same name
		c = g.coordinator
	case c != nil:
		g.app.svc.Join(g.name, c)
	case g.coordinator != nil:
		g.app.svc.Leave(g.name)
	}
	g.coordinator = c
	return func() bool { return c == nil || c.Accepted() }
}

func (g *Group) with(workloads []Workload) coord.Group {
	return coord.Group{Name: g.name, Workloads: workloads, Assigner: g.cfg.Assigner, Rebalance: g.cfg.Rebalance, MaxMoves: g.cfg.MaxMoves, Capacity: g.cfg.Capacity}
}

func (g *Group) newCoordinator(workloads []Workload) (*coord.Coordinator, error) {
	return coord.NewCoordinator(g.app.svc.Cluster, g.with(workloads), g.work, func(c *coord.CoordinatorConfig) { *c = g.cfg.CoordinatorConfig })
}
