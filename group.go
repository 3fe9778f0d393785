package miwnode

import (
	"context"
	"errors"
	"fmt"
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
	svc  *service.Service
	name string
	cfg  GroupConfig
	work coord.WorkloadFunc
	err  error // of the declaration

	keys atomic.Pointer[route.Keys] // for KeyFor

	mu          sync.Mutex
	coordinator *coord.Coordinator // nil while there are no keys
}

// Group spreads the keys over the replicas that declare the group, and calls work for each key
// that this replica gets. The lease of a key is NAME/KEY. Otherwise work behaves like that of
// [App.Singleton].
//
// keys may be empty, and [Group.SetKeys] changes them later. If replicas declare different
// keys, the group has all of them, and each runs on a replica that declares it.
func (a *App) Group(name string, keys []string, work func(ctx context.Context, key string, l *Lease) error, options ...func(*GroupConfig)) *Group {
	g := &Group{
		svc: a.svc, name: name, cfg: GroupConfig{Rebalance: coord.RebalanceGraceful, CoordinatorConfig: a.svc.CoordinatorConfig()},
		work: func(ctx context.Context, w Workload, l *Lease) error { return work(ctx, w.Key, l) },
	}
	optionErr := usercode.Apply(&g.cfg, options)
	g.err = a.declare(declaration{"group", name}, func() error {
		if optionErr != nil {
			return optionErr
		}
		if work == nil {
			return errNilFunc
		}
		if isReservedGroup(name) {
			return errors.New("the name is reserved: choose another")
		}
		// The settings must be valid even while there are no keys.
		if _, err := g.newCoordinator([]Workload{{Key: "key"}}); err != nil {
			return err
		}
		if g.cfg.Assigner != nil {
			a.apiOptions = append(a.apiOptions, api.WithAssigner(name, g.cfg.Assigner))
		}
		return g.SetKeys(keys)
	})
	return g
}

// SetKeys replaces the keys that this replica declares, before or during Run. Keys that remain
// keep running, and removed ones drain. A replica without keys leaves the group until it has
// some again. A key stops for good only when no replica declares it.
//
// SetKeys does not wait for the cluster. If a key is invalid, it changes nothing.
func (g *Group) SetKeys(keys []string) error {
	workloads := make([]Workload, len(keys))
	for i, key := range keys {
		if n, bad := strings.CutPrefix(key, badShards); bad {
			return fmt.Errorf("Shards(%s): the number must be between 1 and %d", n, fsm.MaxWorkloads)
		}
		workloads[i].Key = key
	}
	return g.SetWorkloads(workloads)
}

// SetWorkloads is like [Group.SetKeys], for keys with weights or labels.
func (g *Group) SetWorkloads(workloads []Workload) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.update(workloads); err != nil {
		return err
	}
	keys := make([]string, len(workloads))
	for i, w := range workloads {
		keys[i] = w.Key
	}
	g.keys.Store(route.NewKeys(g.name, keys))
	return nil
}

// KeyFor maps any ID, such as that of a user or a chat room, to the lease key of one of the keys
// that this replica declares. It returns "" if there are none.
//
// The result depends only on id, the group's name and the set of keys, so it is the same on every
// replica that declares those, in every release. Adding or removing a key moves only the IDs of
// that key. While a deploy changes the keys, replicas disagree about those IDs.
func (g *Group) KeyFor(id string) string { return g.keys.Load().For(id) }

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

// update applies valid workloads. g.mu must be held.
func (g *Group) update(workloads []Workload) error {
	switch {
	case g.err != nil:
		return g.err
	case len(workloads) > 0 && g.coordinator != nil:
		return g.coordinator.Update(g.with(workloads))
	case len(workloads) > 0:
		c, err := g.newCoordinator(workloads)
		if err != nil {
			return err
		}
		g.coordinator = c
		g.svc.Join(g.name, c)
	case g.coordinator != nil:
		g.coordinator = nil
		g.svc.Leave(g.name)
	}
	return nil
}

func (g *Group) with(workloads []Workload) coord.Group {
	return coord.Group{Name: g.name, Workloads: workloads, Assigner: g.cfg.Assigner, Rebalance: g.cfg.Rebalance, MaxMoves: g.cfg.MaxMoves, Capacity: g.cfg.Capacity}
}

func (g *Group) newCoordinator(workloads []Workload) (*coord.Coordinator, error) {
	return coord.NewCoordinator(g.svc.Cluster, g.with(workloads), g.work, func(c *coord.CoordinatorConfig) { *c = g.cfg.CoordinatorConfig })
}
