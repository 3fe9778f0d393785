package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
)

// groupMember is this node's part in one group of a --group file, whose workloads the guard
// runs.
type groupMember struct {
	group       coord.Group
	coordinator *coord.Coordinator
	loadCPU     atomic.Bool

	mu       sync.Mutex
	commands map[string]workloadCommand // by workload key
}

// workloadCommand is one version of a workload's command.
type workloadCommand struct {
	*declaredCommand
	outdated chan struct{} // closed when the file has another command, or none
}

// equal reports whether a run of c can continue as a run of other.
func (c workloadCommand) equal(other workloadCommand) bool {
	return slices.Equal(c.argv, other.argv) && c.stallTimeout == other.stallTimeout
}

func newGroupMember(svc *service.Service, f groupFile, cfg startConfig) (*groupMember, error) {
	assigner, err := placement.AssignerOf(f.assigner)
	if err != nil {
		return nil, err
	}
	m := &groupMember{group: coord.Group{Name: f.name, Assigner: assigner, MaxMoves: f.maxMoves, Capacity: f.capacity}}
	if f.rebalance != fsm.RebalanceImmediate {
		m.group.Rebalance = coord.RebalanceGraceful
	}
	m.loadCPU.Store(f.loadCPU)
	m.commands = make(map[string]workloadCommand, len(f.workloads))
	for _, w := range f.workloads {
		m.group.Workloads = append(m.group.Workloads, coord.Workload{Key: w.key, DisplayName: w.displayName, Weight: w.weight, Labels: w.labels})
		c := newCommand(svc.Node, singleton{fsm.WorkloadKey(f.name, w.key), w.argv}, cfg)
		c.stallTimeout = *cmp.Or(w.stallTimeout, f.stallTimeout, &cfg.stallTimeout)
		m.commands[w.key] = workloadCommand{c, make(chan struct{})}
	}
	m.coordinator, err = coord.NewCoordinator(svc.Cluster, m.group, m.run, func(c *coord.CoordinatorConfig) {
		*c = svc.CoordinatorConfig()
		c.Logger = runnerLogger(c.Logger)
	})
	return m, err
}

// update takes over the definition of next, which is not running. It returns what has
// changed, or "".
func (m *groupMember) update(next *groupMember) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var added, removed, replaced, edited []string
	before := make(map[string]coord.Workload, len(m.group.Workloads))
	for _, w := range m.group.Workloads {
		before[w.Key] = w
		if _, kept := next.commands[w.Key]; !kept {
			removed = append(removed, w.Key)
		}
	}
	for _, w := range next.group.Workloads {
		old, known := before[w.Key]
		switch {
		case !known:
			added = append(added, w.Key)
			continue
		case m.commands[w.Key].equal(next.commands[w.Key]):
			next.commands[w.Key] = m.commands[w.Key]
		default:
			replaced = append(replaced, w.Key)
		}
		if old.DisplayName != w.DisplayName || old.Weight != w.Weight || !maps.Equal(old.Labels, w.Labels) {
			edited = append(edited, w.Key)
		}
	}
	changes := slices.Concat(listKeys("added", added), listKeys("removed", removed), listKeys("new attributes for", edited))
	if a, b := m.group, next.group; a.Assigner != b.Assigner || a.Rebalance != b.Rebalance || a.MaxMoves != b.MaxMoves || a.Capacity != b.Capacity {
		changes = append(changes, "new settings")
	}
	// Declaring an unchanged group again would undo the settings of a node with a newer file.
	if len(changes) > 0 {
		if err := m.coordinator.Update(next.group); err != nil {
			return "", err
		}
	}
	if on := next.loadCPU.Load(); m.loadCPU.Swap(on) != on {
		changes = append(changes, "new load setting")
	}
	for _, key := range slices.Concat(removed, replaced) {
		close(m.commands[key].outdated)
	}
	m.group, m.commands = next.group, next.commands
	return strings.Join(append(changes, listKeys("new command for", replaced)...), ", "), nil
}

// checkNewCommands returns an error if next replaces a command with one that this host cannot
// run. At startup that is only a warning, but here it would stop a workload that runs.
func (m *groupMember) checkNewCommands(next *groupMember) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, w := range next.group.Workloads {
		old, known := m.commands[w.Key]
		if argv := next.commands[w.Key].argv; known && old.argv[0] != argv[0] {
			if err := cli.CheckCommand(argv); err != nil {
				return fmt.Errorf("workload %s of group %s: %w", w.Key, m.group.Name, err)
			}
		}
	}
	return nil
}

// listKeys returns a phrase that names the first few keys, or nothing if there are none.
func listKeys(what string, keys []string) []string {
	const most = 10
	switch {
	case len(keys) == 0:
		return nil
	case len(keys) > most:
		return []string{fmt.Sprintf("%s %v and %d more", what, keys[:most], len(keys)-most)}
	}
	return []string{fmt.Sprintf("%s %v", what, keys)}
}

// run runs the command of a workload. If the file changes the command, run drains it and then
// starts the new one under the same lease.
func (m *groupMember) run(ctx context.Context, w coord.Workload, l *coord.Lease) error {
	for ctx.Err() == nil && !syncutil.IsClosed(l.Draining()) {
		m.mu.Lock()
		c, declared := m.commands[w.Key]
		m.mu.Unlock()
		if !declared { // the cluster is about to ask for the lease back
			return nil
		}
		if err := c.run(ctx, l, c.outdated, &cpuLoad{l, &m.loadCPU}); !syncutil.IsClosed(c.outdated) {
			return err
		}
	}
	return nil
}
