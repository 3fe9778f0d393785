package coord

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// PlannerConfig configures a [Planner]. Zero fields use their defaults.
type PlannerConfig struct {
	// Planning applies to the groups that this node plans.
	Planning Planning
	// Logger receives the log; nil discards it. Its handler runs on a separate goroutine, and
	// records are dropped if it blocks or fails.
	Logger *slog.Logger
}

// Planner plans the groups that have no [Coordinator] because all their members joined through
// the API. One node at a time plans each such group, using the built-in assigners, so every
// node should run a Planner. When a Coordinator joins a group, it takes over the planning. A
// Planner is safe for concurrent use.
type Planner struct {
	c       Cluster
	cfg     PlannerConfig
	running atomic.Bool
	passes  chan struct{} // limits the memory of concurrent planning passes

	mu     sync.Mutex
	groups map[string]*hostedGroup
}

// hostedGroup is a group for whose planner lease this node competes.
type hostedGroup struct {
	planner *planner
	cancel  context.CancelFunc
	done    chan struct{}
}

// NewPlanner returns a Planner. Configuration errors match fsm.ErrInvalidArgument.
func NewPlanner(c Cluster, options ...func(*PlannerConfig)) (*Planner, error) {
	var cfg PlannerConfig
	optionErr := usercode.Apply(&cfg, options)
	errs := []error{optionErr, cfg.Planning.Validate()}
	if c == nil {
		errs = append(errs, errors.New("the cluster is nil"))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, &fsm.Error{Code: fsm.CodeInvalidArgument, Message: fmt.Sprintf("planner: %v", err)}
	}
	cfg.Logger = asynclog.WithNode(asynclog.Wrap(cfg.Logger), c.ID())
	return &Planner{passes: make(chan struct{}, 4), c: c, cfg: cfg, groups: make(map[string]*hostedGroup)}, nil
}

// Run plans until ctx is cancelled or the node closes, and then returns nil. It is idle while
// no group changes. It returns ErrRunning if another call is in progress.
func (p *Planner) Run(ctx context.Context) error {
	if !p.running.CompareAndSwap(false, true) {
		return ErrRunning
	}
	defer p.running.Store(false)
	defer asynclog.Flush(p.cfg.Logger)
	wake, unwatch := p.c.Watch(fsm.GroupsTopic)
	defer unwatch()
	defer p.stopAll()
	since := p.reconcileAll()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.c.Holder().Closing():
			return nil
		case <-wake:
		}
		v := p.c.View()
		events, whole := v.Events(since)
		if !whole {
			since = p.reconcileAll()
			continue
		}
		since = fsm.AfterRevision(v.Revision())
		for e := range events {
			if e.Type == fsm.EventGroupUpdated {
				p.reconcile(v, e.Key)
			}
		}
	}
}

// reconcileAll reconciles every group and returns the position from which to read further
// events.
func (p *Planner) reconcileAll() fsm.EventID {
	v := p.c.View()
	for _, name := range p.names() {
		p.reconcile(v, name)
	}
	for g := range v.Groups() {
		p.reconcile(v, g.Name)
	}
	return fsm.AfterRevision(v.Revision())
}

// reconcile starts or stops competing for the planner lease of a group.
func (p *Planner) reconcile(v *fsm.View, group string) {
	g, known := v.Group(group)
	self, live := v.Instance(p.c.InstanceID())
	mine := known && !g.Embedded() && g.MemberCount() > 0 && g.Settings.Assigner != fsm.AssignCustom
	if live {
		mine = mine && g.MayPlan(self)
	}
	h := p.hosted(group)
	switch {
	case mine && h == nil:
		ctx, cancel := context.WithCancel(context.Background())
		h = &hostedGroup{planner: newPlanner(p.c, group, func() placement.Assigner { return nil }, p.cfg.Planning, p.cfg.Logger.With(slog.String("group", group))), cancel: cancel, done: make(chan struct{})}
		h.planner.passes = p.passes
		p.mu.Lock()
		p.groups[group] = h
		p.mu.Unlock()
		go func() {
			defer close(h.done)
			_ = h.planner.runner().Run(ctx) // returns only when ctx is cancelled
		}()
	case !mine && h != nil:
		p.mu.Lock()
		delete(p.groups, group)
		p.mu.Unlock()
		h.cancel()
		<-h.done
	}
}

func (p *Planner) hosted(group string) *hostedGroup {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.groups[group]
}

func (p *Planner) names() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var names []string
	for name := range p.groups {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// stopAll stops planning all groups, in parallel.
func (p *Planner) stopAll() {
	p.mu.Lock()
	all := p.groups
	p.groups = make(map[string]*hostedGroup)
	p.mu.Unlock()
	for _, h := range all {
		h.cancel()
	}
	for _, h := range all {
		<-h.done
	}
}

// Status returns the status of each group that this node plans or is queued to plan.
func (p *Planner) Status() []PlannerStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []PlannerStatus
	for _, h := range p.groups {
		all = append(all, h.planner.state())
	}
	slices.SortFunc(all, func(a, b PlannerStatus) int { return strings.Compare(a.Group, b.Group) })
	return all
}
