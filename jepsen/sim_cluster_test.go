package jepsen_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/delay"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// simConfig configures a simulated cluster.
type simConfig struct {
	seed   int64
	name   string
	defect string // the name of the planted bug
	timing node.Timing
	// raftLease leaves the leader lease to raft, so that a parked main loop also delays its check.
	raftLease bool
	// rates are the clock rates of the nodes. If nil, they are drawn within 2.5% of true time.
	rates []float64
	// singletons are the keys that every node tries to run.
	singletons []string
	// handles are the keys that every node takes with coord.Acquire.
	handles []string
	// group, if set, is run by the nodes and by external members.
	group *groupConfig
	// catalog, if set, makes every node load and run workers.
	catalog *catalogConfig
	// api gives every node an API handler and a planner, for the Go clients.
	api bool
	// operator adds an operator that drains, cordons, revokes and transfers.
	operator bool
	// stubborn is Work.Stubborn.
	stubborn int
	// stallTimeout, if set, replaces Work with hangableWork.
	stallTimeout time.Duration
	// late is Work.Late.
	late bool
	// restless, if not 0, overrides Work.Restless; -1 means none.
	restless int
	// steps, if set, replace the seed's schedule.
	steps []harness.Step
	// lasts is the minimum duration of a fault.
	lasts time.Duration
	// snapshots forces frequent snapshots and a short log, which odd seeds have anyway.
	snapshots bool
	// nodes is the number of nodes; the default is three.
	nodes int
	// latecomer keeps the last node out of the bootstrap, until a fault makes it join.
	latecomer bool
	// deploy, if set, makes replicas come and go on a pool of hosts. Otherwise the voters are
	// fixed.
	deploy *deployConfig
	// outdated starts the initial nodes at an older state version, until they are upgraded.
	outdated bool
	// crashPoints are armed for the first start of the nodes, by name.
	crashPoints map[string]harness.CrashPoint
	// hooks, if set, edits a node's test hooks before each start.
	hooks func(name string, s *failpoint.Hooks)
}

// simTiming is short enough for many faults per minute, and valid for node.Config.
var simTiming = node.Timing{
	SessionTTL: 4 * time.Second, RenewInterval: 800 * time.Millisecond, Margin: 400 * time.Millisecond, StopBudget: 500 * time.Millisecond,
	DrainTimeout: 2 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
}

// simCluster is a cluster in a bubble, with real raft, transport code and files, an in-memory
// network and drifting clocks. It implements harness.Cluster.
type simCluster struct {
	t     *testing.T
	cfg   simConfig
	c     *nodetest.Cluster
	net   *memnet.Net
	http  *harness.HTTPNetwork // nil without Go clients
	r     *harness.Recorder
	work  *harness.Work
	hangs hangableWork
	ctx   context.Context // stops the work, the readers and the clients
	stop  context.CancelFunc
	wg    sync.WaitGroup

	mu    sync.Mutex
	names []string
	nodes map[string]*simNode
	last  map[string]fsm.EventID // by reader
	slow  []string               // graceful stops that exceeded their bound
	exits []string               // unexpected exits

	clusters map[string]string // a process of each cluster, by cluster ID

	atRest func() // if set, finish calls it once the cluster has recovered

	replicas replicaSamples
	logs     *logChecker

	parked   atomic.Pointer[park]
	changing atomic.Bool // a membership change is in progress
	calm     atomic.Bool // group members must not leave any more
}

// park blocks a node's log writes.
type park struct {
	node  string
	until chan struct{}
}

// simNode is one member, across all its restarts.
type simNode struct {
	name    string
	index   int // in nodetest.Cluster
	rate    float64
	offset  time.Duration
	process *simProcess // nil while the node is down
	last    *simProcess // the current or most recent process; nil before the first
	boots   int
	paused  chan struct{} // open while the node is paused, otherwise nil

	id       string                 // of the next boot; guarded by simCluster.mu
	wiped    bool                   // the next boot has an empty data directory; guarded by simCluster.mu
	outdated atomic.Bool            // the next boot uses the older state version
	absent   atomic.Pointer[func()] // closes the FaultAbsent window; nil if the node is present

	boot    *boot                      // the newest; guarded by simCluster.mu
	crash   atomic.Pointer[armedCrash] // the armed crash point
	disk    atomic.Pointer[diskFault]  // nil if the disk is healthy
	delay   atomic.Pointer[callDelay]  // the latest, or nil
	diskLow atomic.Int32               // how many disk-low faults are active
	revived atomic.Pointer[func()]     // closes the window of a crash at a failpoint
}

// simProcess is one boot of a node.
type simProcess struct {
	proc  string
	boot  *boot
	n     *node.Node
	api   http.Handler    // nil without simConfig.api
	store *artifact.Store // nil if it serves no artifacts
	dead  chan struct{}   // closed once the process can no longer act
	done  <-chan struct{} // closed when Run has returned
	once  sync.Once
	// killed is set if the process did not exit on its own. Guarded by simCluster.mu.
	killed bool
	// leaving is set once a graceful stop was requested. Guarded by simCluster.mu.
	leaving bool
}

var _ harness.FailpointCluster = (*simCluster)(nil)

// newSim creates a cluster and starts its nodes. Call it in a bubble.
func newSim(t *testing.T, cfg simConfig) *simCluster {
	if cfg.timing == (node.Timing{}) {
		cfg.timing = simTiming
	}
	s := &simCluster{t: t, cfg: cfg, logs: newLogChecker(), nodes: map[string]*simNode{}, last: map[string]fsm.EventID{}, clusters: map[string]string{}}
	rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x636c6f636b))
	for i := range cmp.Or(cfg.nodes, 3) {
		name := fmt.Sprintf("n%d", i+1)
		rate := harness.ClockRate(rng)
		if cfg.rates != nil {
			rate = cfg.rates[i]
		}
		s.names = append(s.names, name)
		offset := time.Duration(rng.Int64N(int64(240 * time.Hour)))
		if cfg.catalog != nil { // the offset applies to the wall clock too, which would jump at each leader change
			offset %= time.Second
		}
		s.nodes[name] = &simNode{name: name, id: name, index: i, rate: rate, offset: offset}
		s.nodes[name].outdated.Store(cfg.outdated)
	}
	wanted, slack := cfg.singletons, 1500*time.Millisecond
	if cfg.group != nil {
		if cfg.group.prepares {
			slack += time.Second // the duration of Prepare
		}
		wanted = append(slices.Clone(wanted), cfg.group.wanted()...)
	}
	var stall time.Duration
	if cfg.stallTimeout > 0 {
		stall = cfg.stallTimeout + cfg.timing.StopBudget
		s.hangs = hangableWork{orders: map[string]chan bool{}, over: map[string]func(){}}
	}
	s.r = harness.NewRecorder(harness.Meta{Tier: "simulation", Name: cfg.name, Seed: cfg.seed, Nodes: s.names, Defect: cfg.defect, Bounds: harness.Bounds{
		TTL: cfg.timing.SessionTTL, Election: 8 * cfg.timing.RaftTimeout, Slack: slack, Stall: stall, Wanted: wanted,
	}})
	if last := s.nodes[s.names[len(s.names)-1]]; cfg.latecomer {
		last.absent.Store(new(s.r.Fault(harness.FaultAbsent, []string{last.name}, last.name+" has not joined yet")))
		last.outdated.Store(false)
	}
	if cfg.deploy != nil {
		for _, name := range s.names[cfg.deploy.size:] {
			s.nodes[name].absent.Store(new(func() {}))
		}
	}
	s.c = nodetest.New(t, nodetest.Config{
		Nodes: len(s.names), Expect: len(s.present()), Seed: uint64(cfg.seed), Timing: cfg.timing, Idle: true, Log: simLogger(s.r.Now), Unchecked: cfg.defect != "",
		Clock: func(i int) (float64, time.Duration) { sn := s.nodes[s.names[i]]; return sn.rate, sn.offset },
		Edit: func(i int, c *node.Config) {
			c.ID = s.nodes[s.names[i]].id
			if c.UpgradeDelay = time.Nanosecond; delaysUpgrade(cfg.seed) {
				c.UpgradeDelay = 24 * time.Hour
			}
			if cfg.deploy == nil {
				c.MinVoters = min(len(s.names), harness.DefaultVoters)
			} else {
				c.Join, c.Ephemeral, c.ReapAfter = []string{serviceName}, cfg.deploy.ephemeral, cfg.deploy.reapAfter
			}
		},
		Seams: func(i int, hooks *failpoint.Hooks) {
			sn := s.nodes[s.names[i]]
			sn.boot = &boot{s: s, sn: sn, proc: sn.proc()}
			hooks.Step, hooks.LogStore = sn.boot.step, sn.boot.delay
			testhook.Attach(hooks, sn.boot.hooks())
			s.setVersions(sn, hooks)
			if cfg.snapshots || cfg.seed%2 == 1 {
				hooks.SnapshotEntries = 50
			}
			hooks.Dispatch = func() {
				if p := s.parked.Load(); p != nil && p.node == s.names[i] {
					<-p.until
				}
			}
			if cfg.hooks != nil {
				cfg.hooks(s.names[i], hooks)
			}
		},
	})
	s.net = s.c.Net
	s.publish()
	s.net.SetDefault(time.Millisecond, time.Millisecond, 0)
	s.work = harness.NewWork(s.r, cfg.seed, cfg.timing.StopBudget)
	s.work.Stubborn, s.work.Late = cfg.stubborn, cfg.late
	if cfg.restless != 0 {
		s.work.Restless = cfg.restless
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	if cfg.group == nil || cfg.group.loaded == nil { // which has a culprit, and lets its holds last
		s.wg.Go(func() {
			harness.EndHolds(s.ctx, s.r, func(ctx context.Context, group, workload string) error {
				return s.submit(ctx, &fsm.SetPause{Group: group, Workload: workload, By: "operator"})
			})
		})
	}
	for _, name := range s.names {
		sn := s.nodes[name]
		s.r.Notef(name, "clock at rate %.4f, offset %v", sn.rate, sn.offset.Round(time.Second))
		if d, ok := cfg.crashPoints[name]; ok {
			s.Doom(name, d)
		}
		if err := s.Start(name, false); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// Nodes implements harness.Cluster.
func (s *simCluster) Nodes() []string { return s.names }

func (s *simCluster) node(name string) *simNode { return s.nodes[name] }

func (s *simCluster) clock(name string) *clock.TestClock { return s.c.Clock(s.nodes[name].index) }

// processOf returns the running process of a node, or nil if it is down.
func (s *simCluster) processOf(name string) *simProcess {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[name].process
}

// Up implements harness.Cluster.
func (s *simCluster) Up(name string) bool { return s.processOf(name) != nil }

// Leader implements harness.Cluster. It returns the leader with the highest term.
func (s *simCluster) Leader() string {
	best, term := "", uint64(0)
	for _, name := range s.names {
		if p := s.processOf(name); p != nil {
			if st := p.n.Status(); st.Role == "leader" && st.Term > term {
				best, term = name, st.Term
			}
		}
	}
	return best
}

// Can implements harness.Cluster.
func (s *simCluster) Can(harness.Verb) error { return nil }

// Start implements harness.Cluster.
func (s *simCluster) Start(name string, newAddress bool) error {
	return s.start(name, newAddress, func() {})
}

// start starts a node that is down, and then calls then. Like a supervisor, it first waits for
// a process that is still exiting.
func (s *simCluster) start(name string, newAddress bool, then func()) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sn := s.nodes[name]
	if s.ctx.Err() != nil {
		return nil
	}
	if p := sn.last; p != nil && (sn.process == nil || p.leaving) && !p.gone() {
		s.wg.Go(func() {
			<-p.done
			<-p.dead // by now it is no longer the node's process
			if err := s.start(name, newAddress, then); err != nil {
				s.r.Notef(name, "%v", err)
			}
		})
		return nil
	}
	defer then()
	if sn.process != nil || sn.absent.Load() != nil {
		return nil
	}
	if sn.wiped {
		s.c.Wipe(sn.index)
		sn.wiped = false
	}
	if newAddress && !s.changing.Load() { // a replacement must start at the old node's address
		s.c.Move(sn.index)
	}
	err := s.c.TryStart(sn.index)
	sn.boots++
	if err != nil && (sn.boot.dead.Load() || sn.boot.diskFailed.Load() || s.logs.alarmed()) {
		s.r.Notef(name, "boot %d failed to start: %v", sn.boots, err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	p := &simProcess{proc: sn.boot.proc, boot: sn.boot, n: s.c.Node(sn.index), done: s.c.Done(sn.index), dead: make(chan struct{})}
	if s.cfg.deploy != nil {
		if p.store, err = artifact.Open(filepath.Join(s.c.Dir(sn.index), "artifacts")); err != nil {
			return err
		}
		p.n.ServeArtifacts(p.store)
	}
	if s.cfg.api {
		if err := s.serveAPI(p); err != nil {
			return err
		}
	}
	sn.process, sn.last = p, p
	s.r.Notef(name, "boot %d", sn.boots)
	s.wg.Go(func() {
		<-p.done
		s.ended(sn, p)
	})
	for _, key := range s.cfg.singletons {
		s.singleton(sn, p, key)
	}
	if len(s.cfg.handles) > 0 {
		s.handles(sn, p, s.cfg.handles)
	}
	if s.cfg.group != nil {
		s.runGroup(sn, p, s.cfg.group)
	}
	if s.cfg.catalog != nil {
		s.runCatalog(sn, p, s.cfg.catalog)
	}
	s.wg.Go(func() { s.follow(sn, p) })
	s.wg.Go(func() { s.sampleEvery(sn, p, 4*time.Second) })
	return nil
}

// proc names the process of the next boot.
func (sn *simNode) proc() string { return fmt.Sprintf("%s/%d", sn.name, sn.boots+1) }

// during returns a context that is cancelled when the process dies.
func (s *simCluster) during(p *simProcess) context.Context {
	ctx, cancel := context.WithCancel(s.ctx)
	s.wg.Go(func() {
		select {
		case <-p.dead:
		case <-ctx.Done():
		}
		cancel()
	})
	return ctx
}

// gone reports whether the process has exited and released its data directory.
func (p *simProcess) gone() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// ended records the exit of a process, whatever its cause.
func (s *simCluster) ended(sn *simNode, p *simProcess) {
	s.mu.Lock()
	if sn.process == p {
		sn.process = nil
	}
	killed := p.killed
	if st := p.n.Status(); st.Revision > 0 {
		s.clusters[st.ClusterID] = p.proc
	}
	if !killed && !p.leaving && !p.boot.dead.Load() && !p.boot.diskFailed.Load() && s.ctx.Err() == nil {
		s.exits = append(s.exits, fmt.Sprintf("%s stopped unexpectedly at %v: %v", p.proc, s.r.Now(), s.c.Err(sn.index)))
	}
	s.mu.Unlock()
	if !killed {
		s.r.Notef(sn.name, "left: %v", cmp.Or(s.c.Err(sn.index), errors.New("no error")))
	}
	p.over(s.r, "left")
}

// over marks the process as dead for all observers.
func (p *simProcess) over(r *harness.Recorder, how string) {
	p.once.Do(func() {
		r.Kill(p.proc, how)
		close(p.dead)
	})
}

// exit kills a process whose work did not stop, and restarts it soon, as a supervisor would.
func (s *simCluster) exit(sn *simNode, p *simProcess, key string) {
	healed := s.r.Fault("exit", []string{sn.name}, sn.name+" exits: "+key+" did not stop")
	s.end(sn, p, "exit")
	s.wg.Go(func() {
		defer healed()
		t := time.NewTimer(2 * time.Second)
		defer t.Stop()
		select {
		case <-t.C:
			if err := s.Start(sn.name, false); err != nil {
				s.r.Notef(sn.name, "%v", err)
			}
		case <-s.ctx.Done():
		}
	})
}

// ready reports whether every node becomes ready within d.
func (s *simCluster) ready(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	for _, name := range s.present() {
		p := s.processOf(name)
		if p == nil {
			return false
		}
		select {
		case <-p.n.Ready():
		case <-p.done:
			s.t.Logf("%s ended: %v", name, s.c.Err(s.nodes[name].index))
			return false
		case <-t.C:
			s.t.Logf("%s: %v", name, p.n.ReadyErr())
			return false
		}
	}
	return true
}

// mend heals all faults of the network and the nodes, and ends the delays of -delays.
func (s *simCluster) mend() {
	delay.Stop()
	s.net.HealAll()
	for _, name := range s.names {
		s.Resume(name)
		if err := errors.Join(s.Cure(name), s.Revive(name)); err != nil {
			s.t.Error(err)
		}
	}
}

// finish heals all faults, lets the cluster settle, samples the replicas, stops the nodes
// gracefully and returns the history.
func (s *simCluster) finish() (*harness.History, []harness.Verdict) {
	s.mend()
	rest := s.cfg.timing.SessionTTL + 8*s.cfg.timing.RaftTimeout + 4*time.Second
	time.Sleep(rest)
	recovery := s.recovery()
	if s.atRest != nil {
		s.atRest()
	}
	for range 40 { // until no entry is in flight
		revisions := map[uint64]bool{}
		for _, name := range s.names {
			if p := s.processOf(name); p != nil {
				revisions[s.sample(name, p, p.n.View())] = true
			}
		}
		if len(revisions) == 1 {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	h := s.r.Finish()
	for _, f := range h.Found {
		if f.Check == harness.CheckRecovery { // a finding of the orchestrator
			recovery.OK, recovery.Faults = false, append(recovery.Faults, fmt.Sprintf("at %v: %s", f.At, f.What))
		}
	}
	s.stop()
	var procs []*simProcess
	for _, name := range s.names {
		if p := s.processOf(name); p != nil {
			procs = append(procs, p)
			s.wg.Go(func() { s.leaves(s.nodes[name], p) })
		}
	}
	for _, p := range procs {
		<-p.done
	}
	s.wg.Wait()
	var logs []harness.Verdict
	if len(s.names) > 1 { // they compare nodes
		logs = s.logs.verdicts()
	}
	return h, append(logs, recovery, s.oneCluster(), harness.NewVerdict(harness.CheckLeave, len(procs), s.slow), harness.NewVerdict(harness.CheckExits, len(s.names), s.exits))
}

// oneCluster checks that all processes that applied anything belonged to the same cluster.
func (s *simCluster) oneCluster() harness.Verdict {
	var faults []string
	if len(s.clusters) > 1 {
		faults = append(faults, fmt.Sprintf("there were %d clusters: %v", len(s.clusters), s.clusters))
	}
	return harness.NewVerdict("one-cluster", len(s.clusters), faults)
}
