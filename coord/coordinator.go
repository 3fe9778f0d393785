package coord

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// WorkloadFunc is the work of a [Coordinator]; each call runs one workload. It runs while the
// lease is held and must return soon after ctx is cancelled. context.Cause(ctx) gives the
// reason.
type WorkloadFunc func(ctx context.Context, w Workload, l *Lease) error

// CoordinatorConfig configures a [Coordinator]. Zero fields use their defaults.
type CoordinatorConfig struct {
	// RestartDelay is the time between a run that returned nil and the next of
	// the same workload. Defaults to the node's renew interval; negative means
	// none.
	RestartDelay time.Duration
	// StallTimeout fails a run that does not call [Lease.Heartbeat] for this long, like
	// RunnerConfig.StallTimeout. Defaults to no limit.
	StallTimeout time.Duration
	// Prepare, if set, does a workload's setup before this instance takes it over. It is
	// called when the instance is named as successor. The old owner keeps running and is asked
	// to stop only after Prepare returns nil. If Prepare fails or exceeds PrepareTimeout, the
	// old owner keeps the workload.
	//
	// An old owner that is draining, or whose node is closing, is asked to stop after half its
	// drain timeout at the latest, and immediately if no other instance can take the workload.
	// A workload without an owner is granted first and prepared under the new lease. The
	// context is also cancelled if the move is abandoned.
	Prepare func(ctx context.Context, w Workload) error
	// PrepareTimeout limits each call of Prepare. Defaults to 5 min.
	PrepareTimeout time.Duration
	// Forget, if set, is called when a workload has left this instance or its move here was
	// abandoned, so that the resources from Prepare can be freed. No run of the workload is in
	// progress then, but it may already be moving here again.
	Forget func(w Workload)

	// DrainTimeout is how long a run may continue after it is asked to finish. Defaults to the
	// node's drain timeout.
	DrainTimeout time.Duration
	// KillTimeout is how long a run may take to return after its context is cancelled, before
	// it counts as stuck. Defaults to the node's kill timeout.
	KillTimeout time.Duration
	// Drainable, if set, is called before each run, on the run's goroutine. Its result
	// receives the drain request for that run only, and may be nil. The work can watch
	// Lease.Draining instead.
	Drainable func(w Workload) Drainable
	// Stuck configures what happens to a run that does not return in time.
	Stuck StuckConfig

	// Planning applies while this instance is the group's planner.
	Planning Planning
	// Hooks, if set, is called each time a workload arrives on this instance and returns the
	// hooks for it. A failed run is reported through Hooks.Returned; Failed and Stopped are
	// not called.
	Hooks func(w Workload) Hooks
	// Logger receives the log; nil discards it. Its handler runs on a separate goroutine, and
	// records are dropped if it blocks or fails.
	Logger *slog.Logger
}

// defaultPrepareTimeout is the default of CoordinatorConfig.PrepareTimeout.
const defaultPrepareTimeout = 5 * time.Minute

// Validate returns all errors in c, joined.
func (c CoordinatorConfig) Validate() error {
	return errors.Join(notNegative("PrepareTimeout", c.PrepareTimeout), checkStallTimeout(c.StallTimeout),
		DrainConfig{Timeout: c.DrainTimeout, KillTimeout: c.KillTimeout}.Validate(), c.Stuck.Validate(), c.Planning.Validate())
}

func (c CoordinatorConfig) withDefaults(cl Cluster) CoordinatorConfig {
	c.RestartDelay = max(0, cmp.Or(c.RestartDelay, cl.Holder().Timing.RenewInterval))
	c.PrepareTimeout = cmp.Or(c.PrepareTimeout, defaultPrepareTimeout)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, cl.Holder().Timing.DrainTimeout)
	c.KillTimeout = cmp.Or(c.KillTimeout, cl.Holder().Timing.KillTimeout)
	c.Stuck = c.Stuck.withDefaults(cl, PolicyExit)
	c.Logger = asynclog.WithNode(asynclog.Wrap(c.Logger), cl.ID())
	return c
}

// Coordinator makes an instance a member of a group. It declares the workloads that the
// instance can run, runs those granted to it, and competes to be the group's planner. It is
// safe for concurrent use.
type Coordinator struct {
	c        Cluster
	name     string // of the group
	run      WorkloadFunc
	cfg      CoordinatorConfig
	log      *slog.Logger
	declared atomic.Pointer[declaration]
	accepted atomic.Pointer[declaration] // by the cluster
	updated  syncutil.Broadcast          // declared has been replaced
	planner  *planner
	refusal  attention.Refusal
	running  atomic.Bool
	stopping atomic.Bool // Run is stopping, so runs may finish gracefully

	mu      sync.Mutex
	local   map[string]*localWorkload // by workload key
	joined  bool
	joinErr string   // why the instance has not joined
	excess  []string // declared workloads that the last join left out; see declaration.excess
}

// NewCoordinator returns a Coordinator of g for this instance. Options modify the
// configuration:
//
//	coord.NewCoordinator(n, coord.Group{Name: "shards", Workloads: shards}, run, func(c *coord.CoordinatorConfig) {
//		c.Prepare = warmUp
//	})
//
// It validates the group and the configuration, and reports all problems in one error that
// matches fsm.ErrInvalidArgument.
func NewCoordinator(c Cluster, g Group, run WorkloadFunc, options ...func(*CoordinatorConfig)) (*Coordinator, error) {
	var cfg CoordinatorConfig
	optionErr := usercode.Apply(&cfg, options)
	errs := []error{optionErr, cfg.Validate()}
	if c == nil {
		errs = append(errs, errors.New("the cluster is nil"))
	}
	if run == nil {
		errs = append(errs, errors.New("the function is nil"))
	}
	d, err := declare(g, errs...)
	if err != nil {
		return nil, err
	}
	co := &Coordinator{c: c, name: g.Name, run: run, cfg: cfg.withDefaults(c), local: make(map[string]*localWorkload)}
	co.declared.Store(d)
	co.log = co.cfg.Logger.With(slog.String("group", g.Name))
	co.planner = newPlanner(c, g.Name, func() placement.Assigner { return co.declared.Load().Assigner }, co.cfg.Planning, co.log)
	return co, nil
}

// Run joins the group and runs the workloads granted to this instance, until ctx is cancelled
// or the node closes. It rejoins with each new session. A draining instance stays a member
// without workloads and gets its share again after an undrain.
//
// Cancelling ctx drains this Coordinator. All runs are asked to finish at the same time and
// have up to the drain timeout to do so. The instance leaves the group, each lease passes on
// as its run returns, and then Run returns nil. Under PolicyHold, Run reports a stuck run and
// waits for it indefinitely.
//
// A workload cannot make Run return. If it fails or panics, its lease is released with the
// error and it is assigned to another instance.
//
// Run returns ErrRunning if another call is in progress, and fsm.ErrWrongState if another
// Coordinator of the same group is running on the same node.
func (c *Coordinator) Run(ctx context.Context) error {
	if !c.running.CompareAndSwap(false, true) {
		return ErrRunning
	}
	defer c.running.Store(false)
	defer asynclog.Flush(c.log)
	release, ok := c.c.Holder().ReserveGroup(c.name)
	if !ok {
		return fsm.Errorf(fsm.CodeWrongState, "a coordinator of group %q is already running on this node", c.name)
	}
	defer release()
	defer c.c.AddAttentionSource(c.findings)()
	newCoordinatorLoop(c).run(ctx)
	return nil
}

func (c *Coordinator) leftOut() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.excess
}

// find returns the workload with the given key, or nil if this instance does not know it.
func (c *Coordinator) find(key string) *Workload {
	if d := c.declared.Load(); !d.isWorkers() {
		return d.workloads[key]
	}
	g, ok := c.c.View().Group(c.name)
	if !ok {
		return nil
	}
	spec, ok := g.Wanted(key)
	if !ok {
		return nil
	}
	return workloadFrom(spec)
}

// graceful reports whether a run may finish before its workload moves. That is the case if the
// group's settings allow it, this Coordinator is stopping, or Update has removed the workload.
func (c *Coordinator) graceful(workload string) bool {
	switch d := c.declared.Load(); {
	case c.stopping.Load():
		return true
	case d.isWorkers(): // the workers group has no configurable settings
		return d.Rebalance == RebalanceGraceful
	case d.workloads[workload] == nil:
		return true
	}
	g, ok := c.c.View().Group(c.name)
	return ok && g.Settings.Rebalance == fsm.RebalanceGraceful
}

// handsOver reports whether a drain of the workload should wait for a successor to prepare.
// That requires a Prepare function and another instance that can run it.
func (c *Coordinator) handsOver(workload string) bool {
	if c.cfg.Prepare == nil {
		return false
	}
	g, known := c.c.View().Group(c.name)
	if !known {
		return false
	}
	for _, s := range g.Members() {
		if s.InstanceID != c.c.InstanceID() && g.CanRun(s.InstanceID, workload) {
			return true
		}
	}
	return false
}

// CoordinatorStatus is a snapshot of a Coordinator.
type CoordinatorStatus struct {
	Group  string
	Joined bool
	// Error is the reason why the instance has not joined, or "".
	Error string
	// Runs holds the workloads that this instance is running or preparing, in key order.
	Runs    []Status
	Planner PlannerStatus
}

// Status returns a snapshot of the Coordinator.
func (c *Coordinator) Status() CoordinatorStatus {
	c.mu.Lock()
	s := CoordinatorStatus{Group: c.name, Joined: c.joined, Error: c.joinErr}
	for _, lw := range c.local {
		s.Runs = append(s.Runs, lw.runner.Status())
	}
	c.mu.Unlock()
	slices.SortFunc(s.Runs, func(a, b Status) int { return cmp.Compare(a.Key, b.Key) })
	s.Planner = c.planner.state()
	return s
}
