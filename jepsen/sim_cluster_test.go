package jepsen_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testhook"
	"github.com/miwnode/miwnode/jepsen"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/node/nodetest"
	"github.com/miwnode/miwnode/transport/memnet"
)

// simConfig says what a simulated cluster is like.
type simConfig struct {
	seed    int64
	name    string
	defect  string
	defects node.Defects
	timing  node.Timing
	// fastPath plants the bug testhook.Hooks.HeartbeatFastPath.
	fastPath bool
	// rates of the nodes' clocks; nil: drawn within 2.5 % of the true one.
	rates []float64
	// singletons are run by every node; nil: none, a test runs its own work.
	singletons []string
	// handles are the keys that every node takes by hand, too.
	handles []string
	// group is shared out over the nodes and others; nil: there is none.
	group *groupConfig
	// catalog: every node loads and runs workers; nil: there are none.
	catalog *catalogConfig
	// operator: somebody drains, cordons, revokes and transfers.
	operator bool
	// stubborn, if not 0, is one in how many runs must be ended by force.
	stubborn int
	// late work always uses up its stop budget.
	late bool
	// restless, if not 0, is how many runs of a hundred end by themselves; -1 none.
	restless int
	// steps are carried out instead of what the seed draws.
	steps []jepsen.Step
	// lasts is the shortest time that a fault lasts.
	lasts time.Duration
	// snapshots are taken every few entries, and few entries kept; so it is with
	// every other seed anyway.
	snapshots bool
	// nodes is how many there are; 0: three.
	nodes int
	// latecomer: the last node is no founder, and absent until a fault has it join.
	latecomer bool
	// deploy: nodes is the number of hosts, on which replicas come and go; nil: the voters are fixed.
	deploy *deployConfig
	// outdated: the founders know the state version before the newest, until they are upgraded.
	outdated bool
	// crashPoints are where nodes die in their first start, by name.
	crashPoints map[string]jepsen.CrashPoint
	// hooks, if set, changes those of a node before each of its starts.
	hooks func(name string, s *node.TestHooks)
}

// simTiming is what the simulation runs on: short enough for many faults a
// minute, within the rules of node.Config.
var simTiming = node.Timing{
	SessionTTL: 4 * time.Second, RenewInterval: 800 * time.Millisecond, Margin: 400 * time.Millisecond, StopBudget: 500 * time.Millisecond,
	DrainTimeout: 2 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
}

// simCluster is a cluster in a bubble: real raft, real transport code, real
// files, on a network in memory and clocks that differ. It implements Cluster.
type simCluster struct {
	t    *testing.T
	cfg  simConfig
	c    *nodetest.Cluster
	net  *memnet.Net
	r    *jepsen.Recorder
	work *jepsen.Work
	ctx  context.Context // ends the work, the readers and the clients
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu    sync.Mutex
	names []string
	nodes map[string]*simNode
	last  map[string]fsm.EventID // of each reader
	slow  []string               // ends that took longer than they may
	exits []string               // of nodes that stopped without a cause

	clusters map[string]string // a process of each cluster, by cluster ID

	atRest func() // if set, finish calls it once the cluster has recovered

	replicas replicaSamples
	logs     *logChecker

	parked   atomic.Pointer[park]
	changing atomic.Bool // a member is being changed
	calm     atomic.Bool // who takes part in a group is to stay as it is
}

// park holds a node's writes to its log up.
type park struct {
	node  string
	until chan struct{}
}

// simNode is one member, through all its lives.
type simNode struct {
	name    string
	index   int // in nodetest.Cluster
	rate    float64
	offset  time.Duration
	process *simProcess // nil: down
	last    *simProcess // or the one before; nil: none yet
	boots   int
	paused  chan struct{} // open while paused; nil: not

	id       string                 // of the next boot; guarded by simCluster.mu
	wiped    bool                   // the next boot finds an empty folder; guarded by simCluster.mu
	outdated atomic.Bool            // the next boot is of the state version before the newest
	absent   atomic.Pointer[func()] // notes that a latecomer has come; nil: it is there

	boot    *boot                      // the newest; guarded by simCluster.mu
	crash   atomic.Pointer[armedCrash] // where it is to die
	disk    atomic.Pointer[diskFault]  // in trouble; nil: it is well
	delay   atomic.Pointer[callDelay]  // the latest; nil: none yet
	diskLow atomic.Int32               // how many disk-low faults are active
	revived atomic.Pointer[func()]     // notes that it lives again after it died of a step
}

// simProcess is one boot of a node.
type simProcess struct {
	proc  string
	boot  *boot
	n     *node.Node
	store *artifact.Store // nil: it serves no artifacts
	dead  chan struct{}   // closed once nothing of it acts any more
	done  <-chan struct{} // Run has returned
	once  sync.Once
	// killed: it did not end by itself. Guarded by simCluster.mu.
	killed bool
	// leaving: told to end gracefully. Guarded by simCluster.mu.
	leaving bool
}

var _ jepsen.FailpointCluster = (*simCluster)(nil)

// newSim makes a cluster of three nodes and starts them. Call it in a bubble.
func newSim(t *testing.T, cfg simConfig) *simCluster {
	if cfg.timing == (node.Timing{}) {
		cfg.timing = simTiming
	}
	s := &simCluster{t: t, cfg: cfg, logs: newLogChecker(), nodes: map[string]*simNode{}, last: map[string]fsm.EventID{}, clusters: map[string]string{}}
	rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x636c6f636b))
	for i := range cmp.Or(cfg.nodes, 3) {
		name := fmt.Sprintf("n%d", i+1)
		rate := jepsen.ClockRate(rng)
		if cfg.rates != nil {
			rate = cfg.rates[i]
		}
		s.names = append(s.names, name)
		offset := time.Duration(rng.Int64N(int64(240 * time.Hour)))
		if cfg.catalog != nil { // the wall clock has it too, and would jump with each change of leader
			offset %= time.Second
		}
		s.nodes[name] = &simNode{name: name, id: name, index: i, rate: rate, offset: offset}
		s.nodes[name].outdated.Store(cfg.outdated)
	}
	wanted, slack := cfg.singletons, 1500*time.Millisecond
	if cfg.group != nil {
		if cfg.group.prepares {
			slack += time.Second // what the work itself takes to get ready
		}
		wanted = append(slices.Clone(wanted), cfg.group.wanted()...)
	}
	s.r = jepsen.NewRecorder(jepsen.Meta{Tier: "simulation", Name: cfg.name, Seed: cfg.seed, Nodes: s.names, Defect: cfg.defect, Bounds: jepsen.Bounds{
		TTL: cfg.timing.SessionTTL, Election: 8 * cfg.timing.RaftTimeout, Slack: slack, Wanted: wanted,
	}})
	if last := s.nodes[s.names[len(s.names)-1]]; cfg.latecomer {
		last.absent.Store(new(s.r.Fault(jepsen.FaultAbsent, []string{last.name}, last.name+" is no member yet")))
		last.outdated.Store(false)
	}
	if cfg.deploy != nil {
		for _, name := range s.names[cfg.deploy.size:] {
			s.nodes[name].absent.Store(new(func() {}))
		}
	}
	s.c = nodetest.New(t, nodetest.Config{
		Nodes: len(s.names), Expect: len(s.present()), Seed: uint64(cfg.seed), Timing: cfg.timing, Idle: true, Log: s.logger(), Unchecked: cfg.defect != "",
		Clock: func(i int) (float64, time.Duration) { sn := s.nodes[s.names[i]]; return sn.rate, sn.offset },
		Edit: func(i int, c *node.Config) {
			c.ID = s.nodes[s.names[i]].id
			if cfg.deploy == nil {
				c.MinVoters = len(s.names)
			} else {
				c.Join, c.Ephemeral, c.ReapAfter = []string{serviceName}, cfg.deploy.ephemeral, cfg.deploy.reapAfter
			}
		},
		Seams: func(i int, hooks *node.TestHooks) {
			hooks.Defects = cfg.defects
			sn := s.nodes[s.names[i]]
			sn.boot = &boot{s: s, sn: sn, proc: sn.proc()}
			hooks.Step, hooks.LogStore = sn.boot.step, sn.boot.delay
			testhook.Attach(hooks, sn.boot.hooks())
			if sn.outdated.Load() {
				hooks.Version = fsm.Version - 1
			}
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
	s.work = jepsen.NewWork(s.r, cfg.seed, cfg.timing.StopBudget)
	s.work.Stubborn, s.work.Late = cfg.stubborn, cfg.late
	if cfg.restless != 0 {
		s.work.Restless = cfg.restless
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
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

// Nodes implements jepsen.Cluster.
func (s *simCluster) Nodes() []string { return s.names }

func (s *simCluster) node(name string) *simNode { return s.nodes[name] }

func (s *simCluster) clock(name string) *node.TestClock { return s.c.Clock(s.nodes[name].index) }

// processOf returns the running life of a node, nil if it is down.
func (s *simCluster) processOf(name string) *simProcess {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[name].process
}

// Up implements jepsen.Cluster.
func (s *simCluster) Up(name string) bool { return s.processOf(name) != nil }

// Leader implements jepsen.Cluster: the one that leads in the highest term.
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

// Can implements jepsen.Cluster.
func (s *simCluster) Can(jepsen.Verb) error { return nil }

// Start implements jepsen.Cluster.
func (s *simCluster) Start(name string, newAddress bool) error {
	return s.start(name, newAddress, func() {})
}

// start starts a node that is down and calls then once it has done so. A node
// that is leaving or about to be gone is waited for, as a supervisor does it.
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
			<-p.dead // and so it is no longer the node's life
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
	if newAddress && !s.changing.Load() { // a node is replaced by who comes up at its address
		s.c.Move(sn.index)
	}
	err := s.c.TryStart(sn.index)
	sn.boots++
	if err != nil && (sn.boot.dead.Load() || sn.boot.diskFailed.Load() || s.logs.alarmed()) {
		s.r.Notef(name, "boot %d did not come up: %v", sn.boots, err)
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

// during returns a context that ends with the life.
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

// gone tells whether the life is over and its folder free.
func (p *simProcess) gone() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// ended notes that a life is over, however it ended.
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
		s.exits = append(s.exits, fmt.Sprintf("%s stopped by itself at %v: %v", p.proc, s.r.Now(), s.c.Err(sn.index)))
	}
	s.mu.Unlock()
	if !killed {
		s.r.Notef(sn.name, "left: %v", cmp.Or(s.c.Err(sn.index), errors.New("well")))
	}
	p.over(s.r, "left")
}

// over ends everything that the process does, as far as anybody can see.
func (p *simProcess) over(r *jepsen.Recorder, how string) {
	p.once.Do(func() {
		r.Kill(p.proc, how)
		close(p.dead)
	})
}

// exit is the end of a process whose work would not stop; as a supervisor
// would, the cluster starts it again soon.
func (s *simCluster) exit(sn *simNode, p *simProcess, key string) {
	healed := s.r.Fault("exit", []string{sn.name}, sn.name+" ends itself: "+key+" would not stop")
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

// ready waits until every node is ready; false: not within d.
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

// mend takes back everything that was done to the network and the nodes.
func (s *simCluster) mend() {
	s.net.HealAll()
	for _, name := range s.names {
		s.Resume(name)
		if err := errors.Join(s.Cure(name), s.Revive(name)); err != nil {
			s.t.Error(err)
		}
	}
}

// finish heals everything, lets the cluster come to rest, compares the copies,
// ends the nodes gracefully and returns what was seen.
func (s *simCluster) finish() (*jepsen.History, []jepsen.Verdict) {
	s.mend()
	rest := s.cfg.timing.SessionTTL + 8*s.cfg.timing.RaftTimeout + 4*time.Second
	time.Sleep(rest)
	recovery := s.recovery()
	if s.atRest != nil {
		s.atRest()
	}
	for range 40 { // until no entry is under way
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
	for _, f := range h.Found { // by an orchestrator
		recovery.OK, recovery.Faults = false, append(recovery.Faults, fmt.Sprintf("at %v: %s", f.At, f.What))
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
	return h, append(s.logs.verdicts(), recovery, s.oneCluster(), jepsen.NewVerdict(jepsen.CheckLeave, len(procs), s.slow), jepsen.NewVerdict(jepsen.CheckExits, len(s.names), s.exits))
}

// oneCluster checks that all processes that applied anything were of the same cluster.
func (s *simCluster) oneCluster() jepsen.Verdict {
	var faults []string
	if len(s.clusters) > 1 {
		faults = append(faults, fmt.Sprintf("there were %d clusters: %v", len(s.clusters), s.clusters))
	}
	return jepsen.NewVerdict("one-cluster", len(s.clusters), faults)
}
