package jepsen_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// Bugs that appCluster plants around the product.
const (
	doneTooEarly  = "DoneTooEarly"  // a Once is marked done when its run begins
	doneForgotten = "DoneForgotten" // the mark is deleted again
)

// appTiming lets sessions expire within short faults.
var appTiming = node.Timing{
	SessionTTL: 2 * time.Second, RenewInterval: 500 * time.Millisecond, Margin: 200 * time.Millisecond, StopBudget: 300 * time.Millisecond,
	DrainTimeout: time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
}

// appRecovery is how long a healed cluster may take to finish a deploy, and then to make progress.
const appRecovery = time.Minute

// appSim runs a miwnode.App in every process of a simulated cluster.
type appSim struct {
	*simCluster
	record *appRecord

	callers     context.Context // of the calls to App.Acquire
	stopCallers context.CancelFunc
	rollout     sync.WaitGroup
	rolling     chan struct{} // holds a value during a restart of all nodes

	appMu    sync.Mutex
	release  int            // the newest version of the application
	versions map[string]int // by node ID
	apps     map[*simProcess]*appReplica
}

// TestSimApp checks the checkpoints, limits, pauses, values, goroutines and Once of package miwnode under faults and deploys.
func TestSimApp(t *testing.T) {
	var totals replay.Totals
	checkTotals(t, &totals, func(n map[string]int) {
		for _, what := range appActivities {
			if n["seeds"] >= 20 && n[what] == 0 {
				t.Errorf("no %s in %d seeds", what, n["seeds"])
			}
		}
	})
	run := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
		record := newAppRecord()
		h, steps, extra := simulateApp(t, cfg, faults, record)
		totals.Add("seeds", 1)
		totals.Add("faults", len(steps))
		totals.AddAll(record.counts)
		return h, steps, extra
	}
	runSeeds(t, 20, 2, func(seed int64) seedRun {
		return seedRun{run: run, faults: appFaults(), cfg: simConfig{seed: seed, name: "applications"}}
	}, func(c harness.Counts) bool { return c.Grants >= 20 && c.Runs >= 20 && c.Faults >= 3 }, &totals)
}

// TestDefect_App plants bugs in checkpoints, limits, values, goroutines and Once.
func TestDefect_App(t *testing.T) {
	skipIfRaceOrShort(t)
	run := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
		return simulateApp(t, cfg, faults, newAppRecord())
	}
	for _, d := range []struct{ bug, check string }{
		{"UnfencedCheckpoint", checkCheckpoints},
		{"UnorderedCheckpoint", checkCheckpoints},
		{"ExtraSlot", checkLimits},
		{"StaleValue", checkValues},
		{"GoroutinesLeft", checkGoroutines},
		{doneTooEarly, checkOnceFirst},
		{doneForgotten, checkOnceOnly},
	} {
		t.Run(d.bug, func(t *testing.T) {
			t.Parallel()
			cfg := simConfig{name: "applications", defect: d.bug}
			searchSeedsWith(t, run, cfg, appFaults(), d.check)
		})
	}
}

func appFaults() []harness.Fault {
	return only("cut", "cut-link", "cut-outgoing", "cut-incoming", "cut-one-way", "cut-all", "isolate-leader", "bridge", "flapping",
		"jumble", "lossy", "pause", "crash", "crash-move", "crash-two", "restart", "step-down", harness.DiskSlow)
}

// simulateApp runs one seed. Two in three restart their nodes to deploy, and the others replace them.
func simulateApp(t *testing.T, cfg simConfig, faults []harness.Fault, record *appRecord) (h *harness.History, steps []harness.Step, extra []harness.Verdict) {
	synctest.Test(t, func(t *testing.T) {
		cfg.timing, cfg.nodes = appTiming, []int{3, 3, 5, 3, 4, 3, 3, 5, 3, 7}[cfg.seed%10]
		if cfg.seed%3 == 0 {
			cfg.nodes, cfg.deploy = 3+harness.SpareHosts, &deployConfig{size: 3}
		}
		a := newAppSim(t, cfg, record)
		nemesis, deploys := &harness.Nemesis{C: a, R: a.r}, []harness.Fault{a.rollingRestart()}
		finishDeploys := func() error { a.rollout.Wait(); return nil }
		if cfg.deploy != nil {
			o := harness.NewOrchestrator(a, a.r, cfg.deploy.size, false, 50*time.Millisecond)
			o.Start(a.ctx)
			nemesis, deploys = o.Nemesis(nil), a.replacements()
			finishDeploys = func() error { _, err := o.Finish(appRecovery); return err }
		}
		if steps = cfg.steps; steps == nil {
			steps = appSchedule(cfg.seed, faults, deploys, a.names)
		}
		nemesis.Faults = slices.Concat(faults, deploys)
		var operator sync.WaitGroup
		operator.Go(a.pauseAtRandom)
		nemesis.Run(a.ctx, steps) // the first faults hit the first Once

		a.calm.Store(true)
		a.mend()
		if err := finishDeploys(); err != nil {
			record.fail(checkProgress, "%v\n%s", err, a.c.Describe())
		}
		operator.Wait()
		a.awaitProgress()
		a.checkPause()
		a.stopCallers()
		a.atRest = a.checkSlotsFree
		h, extra = a.finish()
		for i := range h.Events {
			h.Events[i].Worker = nil // the catalog checks need the calls, which an App makes unobserved
		}
		a.readFinalState()
		extra = append(record.verdicts(h), extra...)
	})
	return h, steps, extra
}

// appSchedule draws about six faults and one or two deploys, within 14 s.
func appSchedule(seed int64, faults, deploys []harness.Fault, nodes []string) []harness.Step {
	steps := harness.Schedule(seed, faults, nodes, 42*time.Second)
	rollouts := harness.Schedule(^seed, deploys, nodes, 42*time.Second)
	steps = append(steps, rollouts[1])
	if seed%4 == 0 {
		steps = append(steps, rollouts[3])
	}
	for i := range steps {
		steps[i].At /= 3
		steps[i].For /= 2
	}
	slices.SortStableFunc(steps, func(a, b harness.Step) int { return cmp.Compare(a.At, b.At) })
	return steps
}

func newAppSim(t *testing.T, cfg simConfig, record *appRecord) *appSim {
	a := &appSim{record: record, rolling: make(chan struct{}, 1), release: 1, versions: map[string]int{}, apps: map[*simProcess]*appReplica{}}
	created := make(chan struct{})
	defer close(created)
	cfg.hooks = func(name string, _ *failpoint.Hooks) {
		go func() {
			<-created
			if p := a.processOf(name); p != nil { // waits for the start that called the hook
				a.startApp(a.node(name), p)
			}
		}()
	}
	a.simCluster = newSim(t, cfg)
	for name, sn := range a.nodes {
		a.StepWall(name, -sn.offset) // a schedule would wait for the clock that is furthest ahead
	}
	a.callers, a.stopCallers = context.WithCancel(a.ctx)
	record.now = a.r.Now
	return a
}

// startApp runs the application in a new process. A new node gets the newest version.
func (a *appSim) startApp(sn *simNode, p *simProcess) {
	a.appMu.Lock()
	defer a.appMu.Unlock()
	if a.apps[p] != nil {
		return
	}
	id := p.n.ID()
	a.versions[id] = cmp.Or(a.versions[id], a.release)
	a.apps[p] = newAppReplica(a, sn, p, a.versions[id])
	a.wg.Go(a.apps[p].run)
}

// publishRelease makes a version that declares one more Once.
func (a *appSim) publishRelease() (version int) {
	a.appMu.Lock()
	defer a.appMu.Unlock()
	a.release++
	a.record.count(countDeploys)
	return a.release
}

// replacements returns the orchestrator's deploys, each with a new version.
func (a *appSim) replacements() []harness.Fault {
	deploys := slices.DeleteFunc(harness.ReplaceFaults(), func(f harness.Fault) bool { return !strings.HasPrefix(f.Name, "deploy") })
	for i, f := range deploys {
		deploys[i].Inject = func(ctx context.Context, n *harness.Nemesis, s harness.Step) error {
			a.publishRelease()
			return f.Inject(ctx, n, s)
		}
	}
	return deploys
}

// rollingRestart returns a deploy that restarts each node with a new version, and waits until it
// is ready.
func (a *appSim) rollingRestart() harness.Fault {
	roll := func() {
		a.rolling <- struct{}{}
		defer func() { <-a.rolling }()
		version := a.publishRelease()
		for _, name := range a.names {
			a.appMu.Lock()
			a.versions[name] = version
			a.appMu.Unlock()
			over := a.r.Fault("deploy", []string{name}, fmt.Sprintf("%s restarts with version %d", name, version))
			a.Terminate(name)
			if err := a.Start(name, false); err != nil {
				a.t.Error(err)
			}
			ready := a.await(func() bool { return a.Ready(a.ctx, name) })
			over()
			if !ready {
				a.record.fail(checkProgress, "%s did not become ready with version %d\n%s", name, version, a.c.Describe())
				return
			}
		}
	}
	return harness.Fault{Name: "rolling-restart", Weight: 1, Late: true, Inject: func(context.Context, *harness.Nemesis, harness.Step) error {
		a.rollout.Go(roll)
		return nil
	}}
}

// await reports whether ok returns true within appRecovery.
func (a *appSim) await(ok func() bool) bool {
	for end := time.Now().Add(appRecovery); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// awaitProgress requires every workload to advance once more.
func (a *appSim) awaitProgress() {
	since := a.r.Now()
	var idle []string
	if !a.await(func() bool { idle = a.record.idleSince(since); return len(idle) == 0 }) {
		a.record.fail(checkProgress, "no progress of %v since the faults ended at %v\n%s", idle, since, a.c.Describe())
	}
}

// checkSlotsFree requires that callers who have stopped left no lease or waiter behind, and that
// the whole limit is available again.
func (a *appSim) checkSlotsFree() {
	p := a.any()
	if p == nil {
		a.record.fail(checkProgress, "no node is ready")
		return
	}
	a.appMu.Lock()
	replica := a.apps[p]
	a.appMu.Unlock()
	for key := range appLimits {
		v := p.n.View()
		for l := range v.Leases(key, "") {
			a.record.fail(checkProgress, "%s is still leased to %s with token %d", l.Key, l.Who.NodeID, l.Token)
		}
		for w := range v.Waiters(key) {
			a.record.fail(checkProgress, "session %s still waits for %s", w.SessionID, key)
		}
		if err := replica.takeAll(key, 3); err != nil {
			a.record.fail(checkProgress, "a slot is not free: %v", err)
		}
	}
}

// readFinalState reads the checkpoints from the most advanced replica, after all have stopped.
func (a *appSim) readFinalState() {
	last := slices.MaxFunc(slices.Collect(maps.Keys(a.apps)), func(p, q *simProcess) int {
		return cmp.Compare(p.n.View().Revision(), q.n.View().Revision())
	})
	for _, key := range appCounters {
		var value []byte
		if c, ok := last.n.View().Checkpoint(key); ok {
			value = c.Value
		}
		a.record.read(key, finalReader, last.proc, value)
	}
}
