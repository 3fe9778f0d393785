package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/node"
)

// groupService runs the coordinators of the --group files, and the planner for groups
// whose members all joined over HTTP.
type groupService struct {
	node    *node.Node
	cfg     startConfig
	planner *coord.Planner
	log     *slog.Logger
	initial map[string]*groupMember
	tasks   sync.WaitGroup

	mu      sync.Mutex
	ctx     context.Context // set by start
	closed  bool            // update may add no more tasks
	running map[string]runningGroup
	stopped map[string]<-chan struct{} // by group; closed when its latest coordinator has returned
}

type runningGroup struct {
	*groupMember
	stop context.CancelFunc
}

func newGroupService(n *node.Node, cfg startConfig) (s *groupService, err error) {
	s = &groupService{
		node: n, cfg: cfg, log: cfg.log.With("node", n.ID()), running: map[string]runningGroup{}, stopped: map[string]<-chan struct{}{},
	}
	if s.initial, err = s.newMembers(cfg.groups); err != nil {
		return nil, err
	}
	s.planner, err = coord.NewPlanner(n, func(c *coord.PlannerConfig) { c.Logger = cfg.log })
	return s, err
}

// newMembers validates the groups and returns a member, not yet running, for each name.
func (s *groupService) newMembers(files []groupFile) (map[string]*groupMember, error) {
	members := map[string]*groupMember{}
	for _, f := range files {
		if members[f.name] != nil {
			return nil, fmt.Errorf("%s: another file defines the group %q too", f.path, f.name)
		}
		m, err := newGroupMember(s.node, f, s.cfg)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.path, err)
		}
		members[f.name] = m
	}
	return members, nil
}

// start runs the groups and the planner until ctx is done. It must be called before update.
func (s *groupService) start(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx = ctx
	for name, m := range s.initial {
		s.join(name, m)
	}
	s.tasks.Go(func() {
		<-ctx.Done()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.closed = true
	})
	s.tasks.Go(func() {
		if err := s.planner.Run(ctx); err != nil {
			s.log.Error("planner for HTTP members stopped", "error", err)
		}
	})
}

// join runs m, after the coordinator of a removed group of that name has finished draining.
func (s *groupService) join(name string, m *groupMember) {
	ctx, stop := context.WithCancel(s.ctx)
	previous, stopped := s.stopped[name], make(chan struct{})
	s.running[name], s.stopped[name] = runningGroup{m, stop}, stopped
	s.tasks.Go(func() {
		defer close(stopped)
		if previous != nil {
			<-previous
		}
		if err := m.coordinator.Run(ctx); err != nil {
			s.log.Error("group stopped", "group", name, "error", err)
		}
	})
}

var errShuttingDown = errors.New("the node is shutting down")

// update makes the node run exactly the given groups, and describes what has changed. If a
// group is invalid, nothing changes. It does not wait for commands to start or stop.
func (s *groupService) update(files []groupFile) (changes []string, err error) {
	members, err := s.newMembers(files)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errShuttingDown
	}
	for name, g := range s.running {
		if next := members[name]; next != nil {
			if err := g.checkNewCommands(next); err != nil {
				return nil, err
			}
		}
	}
	for _, name := range sortedNames(s.running) {
		if members[name] == nil {
			s.running[name].stop()
			delete(s.running, name)
			changes = append(changes, "group "+name+" removed")
		}
	}
	for _, name := range sortedNames(members) {
		g, running := s.running[name]
		if !running {
			s.join(name, members[name])
			changes = append(changes, "group "+name+" added")
			continue
		}
		change, updateErr := g.update(members[name])
		if err = errors.Join(err, updateErr); change != "" {
			changes = append(changes, "group "+name+": "+change)
		}
	}
	return changes, err
}

// wait returns when the context given to start is done and all commands have exited.
func (s *groupService) wait() { s.tasks.Wait() }
