package jepsen_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// The replicas of TestSimLifecycle and TestSimRecovery, with their supervisors and their work. All
// of it runs in a bubble.

// lifecycleSim runs replicas and records what they do.
type lifecycleSim struct {
	cfg   lifecycleConfig
	nodes *nodetest.Cluster
	log   *slog.Logger // nil without MIW_SIM_LOG
	began time.Time
	wg    sync.WaitGroup

	// A simulation may replace these before it starts a replica. The first two run with mu held.
	editConfig func(*lifecycleReplica, *node.Config)
	editHooks  func(*lifecycleReplica, *failpoint.Hooks)
	onRun      func(context.Context, *coord.Lease, *runRecord)

	mu          sync.Mutex          // guards the following, the records and the replicas
	all         []*lifecycleReplica // by index in nodes
	dns         dnsModel
	history     lifecycleHistory
	story       []string
	ingredients map[string]bool
	granting    []string // the clusters in the order of their first runs, apart from the stranger
	lastIP      int
	finished    bool // the history is complete
}

// lifecycleReplica is one data directory, across all its starts.
type lifecycleReplica struct {
	index    int
	id       string // empty for a generated one
	ip       string // empty after it has given up its address
	stranger bool
	alone    bool // it starts without a join list
	side     int  // under dnsHiding
	left     bool // it has called Leave

	starts   int
	node     *node.Node     // of the latest start
	process  *processRecord // of the latest start
	record   *dnsRecord     // of the latest start
	stopping bool
	requests chan func()   // ways to end the process, for the supervisor to call
	exited   chan struct{} // closed when the supervisor has returned
}

func (r *lifecycleReplica) name() string { return fmt.Sprintf("r%d", r.index) }

func (r *lifecycleReplica) addr() string { return r.ip + ":7400" }

func (r *lifecycleReplica) running() bool { return r.node != nil && r.process.end == notYet }

func newLifecycleSim(t *testing.T, cfg lifecycleConfig) *lifecycleSim {
	s := &lifecycleSim{cfg: cfg, began: time.Now(), ingredients: map[string]bool{}}
	s.log = simLogger(s.now)
	s.dns.maxLag, s.onRun = maxDNSLag, s.checkpoint
	// Replica 0 never starts. It exists because nodetest creates at least one node.
	s.all = []*lifecycleReplica{{}}
	s.nodes = nodetest.New(t, nodetest.Config{Nodes: 1, Seed: uint64(cfg.seed), Idle: true, Unchecked: true, Edit: s.configure, Seams: s.hook})
	s.nodes.Net.SetDefault(cfg.latency, cfg.latency, 0)
	return s
}

func (s *lifecycleSim) now() time.Duration { return time.Since(s.began) }

func (s *lifecycleSim) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// notef adds a line to the story. The caller holds s.mu.
func (s *lifecycleSim) notef(format string, args ...any) {
	if s.finished {
		return
	}
	line := fmt.Sprintf(format, args...)
	s.story = append(s.story, fmt.Sprintf("%8.3fs %s", s.now().Seconds(), line))
	if s.log != nil {
		s.log.Info("story: " + line)
	}
}

// shortCluster abbreviates a cluster ID, and keeps its generations apart.
func shortCluster(id string) string {
	if parts := strings.Split(id, "."); len(parts) == 4 {
		return fmt.Sprintf("%.8s.%s.%.4s", parts[0], parts[1], parts[3])
	}
	return fmt.Sprintf("%.8s", id)
}

// use records that the seed has an ingredient.
func (s *lifecycleSim) use(ingredient string) {
	s.locked(func() {
		s.ingredients[ingredient] = true
		s.notef("-- %s", ingredient)
	})
}

func (s *lifecycleSim) configure(i int, c *node.Config) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.all[i]
	c.ID, c.Network = r.id, lifecycleNetwork{c.Network, s, r}
	if s.log != nil {
		c.Logger = s.log.With("replica", r.name())
	}
	switch {
	case r.stranger:
		c.Join, c.BootstrapExpect = []string{strangerJoinName}, 3
	case r.alone:
		c.Join, c.BootstrapExpect = nil, 1
	default:
		c.Join, c.BootstrapExpect, c.Ephemeral = s.cfg.join(), s.cfg.expect(), s.cfg.ephemeral
	}
	if s.editConfig != nil {
		s.editConfig(r, c)
	}
}

func (s *lifecycleSim) hook(i int, h *failpoint.Hooks) {
	if s.editHooks != nil {
		s.locked(func() { s.editHooks(s.all[i], h) })
	}
}

// add creates a replica with an empty data directory and no address.
func (s *lifecycleSim) add(id string) *lifecycleReplica {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := &lifecycleReplica{index: s.nodes.AddIdle(), id: id}
	s.all = append(s.all, r)
	return r
}

// assign gives a replica that is down an address, or a new one if ip is empty.
func (s *lifecycleSim) assign(r *lifecycleReplica, ip string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ip == "" {
		s.lastIP++
		ip = fmt.Sprintf("10.1.%d.%d", s.lastIP/250, s.lastIP%250+1)
	}
	r.ip = ip
	s.nodes.Net.SetAddr(s.nodes.Host(r.index), ip)
}

// release takes the address from a replica that is down, and returns it. Nothing responds there.
func (s *lifecycleSim) release(r *lifecycleReplica) (ip string) {
	s.locked(func() {
		ip, r.ip = r.ip, ""
		s.nodes.Move(r.index)
	})
	return ip
}

// start starts a replica under a supervisor, which restarts it after node.ErrRejoin.
func (s *lifecycleSim) start(r *lifecycleReplica) {
	requests, exited := make(chan func()), make(chan struct{})
	s.locked(func() { r.requests, r.exited, r.stopping = requests, exited, false })
	started := s.launch(r)
	s.wg.Go(func() {
		defer close(exited)
		for started {
			requested := false
			select {
			case end := <-requests:
				requested = true
				end()
			case <-s.nodes.Done(r.index):
			}
			started = s.reap(r, requested) && s.launch(r)
		}
	})
}

// launch starts one process and its work, and reports whether it succeeded.
func (s *lifecycleSim) launch(r *lifecycleReplica) bool {
	p := &processRecord{start: s.now(), ready: notYet, end: notYet, stranger: r.stranger, alone: r.alone}
	s.locked(func() { // before the first lookup of the process
		r.starts++
		p.name = fmt.Sprintf("%s/%d", r.name(), r.starts)
		r.process, r.node = p, nil
		r.record = &dnsRecord{name: ownJoinName, addr: r.addr(), replica: r.index, side: r.side, from: s.now(), until: notYet}
		if r.stranger {
			r.record.name = strangerJoinName
		}
		s.history.processes = append(s.history.processes, p)
		s.dns.records = append(s.dns.records, r.record)
	})
	err := s.nodes.TryStart(r.index)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		p.end, r.record.until, p.failure = s.now(), s.now(), err.Error()
		return false
	}
	n, done := s.nodes.Node(r.index), s.nodes.Done(r.index)
	r.node, p.cluster = n, n.ClusterID()
	p.resumed = p.cluster != "" && r.starts > 1
	s.notef("%s starts as %.12s at %s, cluster %q", p.name, n.ID(), r.ip, shortCluster(p.cluster))

	ctx, cancel := context.WithCancel(context.Background())
	s.wg.Go(func() {
		select {
		case <-n.Ready():
			s.locked(func() {
				p.ready, p.cluster = s.now(), n.ClusterID()
				s.notef("%s is ready in %s", p.name, shortCluster(p.cluster))
			})
		case <-done:
		}
	})
	s.wg.Go(func() {
		defer cancel()
		select {
		case <-n.Closing():
		case <-done:
		}
	})
	s.wg.Go(func() { s.work(ctx, n, p) })
	return true
}

// reap waits for a process to exit, and reports whether it must be started again.
func (s *lifecycleSim) reap(r *lifecycleReplica, requested bool) (again bool) {
	err := s.nodes.Err(r.index)
	s.nodes.Crash(r.index) // closes what is left of its sockets
	s.mu.Lock()
	defer s.mu.Unlock()
	p := r.process
	if s.finished || p.killed.Load() {
		s.recordKill(r, p)
		return false
	}
	s.recordExit(r, fmt.Sprintf("exits: %v", err))
	p.noteLoss(err)
	rejoins := errors.Is(err, node.ErrRejoin) && (p.rejoined || s.cfg.ephemeral && !r.stranger)
	switch {
	case rejoins:
		s.ingredients["ErrRejoin"] = true
	case err != nil:
		p.failure = err.Error()
	case !requested && !r.stopping:
		p.failure = "Run returned nil, although nothing stopped it"
	}
	return rejoins && !requested && !r.stopping
}

// recordExit ends the record of a replica's process. The caller holds s.mu.
func (s *lifecycleSim) recordExit(r *lifecycleReplica, how string) {
	r.process.end, r.record.until = s.now(), s.now()
	if cluster := r.node.ClusterID(); cluster != "" {
		r.process.cluster = cluster
	}
	s.notef("%s of %q %s", r.process.name, shortCluster(r.process.cluster), how)
}

// end has the supervisor of a replica call f, and waits until the replica is down.
func (s *lifecycleSim) end(r *lifecycleReplica, f func()) {
	select {
	case r.requests <- f:
	case <-r.exited:
	}
	<-r.exited
}

// stop stops a replica gracefully.
func (s *lifecycleSim) stop(r *lifecycleReplica) {
	s.end(r, func() {
		s.locked(func() {
			r.stopping = true
			s.notef("%s gets SIGTERM", r.process.name)
		})
		_ = s.nodes.Stop(r.index) // reap checks the error
	})
}

// crash kills a replica, and its work with it.
func (s *lifecycleSim) crash(r *lifecycleReplica) {
	s.end(r, func() {
		s.nodes.Kill(r.index)
		s.locked(func() { s.recordKill(r, r.process) })
	})
}

// recordKill ends the records of a process and its runs, unless it has exited. The caller holds s.mu.
func (s *lifecycleSim) recordKill(r *lifecycleReplica, p *processRecord) {
	if s.finished || p.end != notYet {
		return
	}
	p.killed.Store(true)
	s.recordExit(r, "is killed")
	for _, run := range s.history.runs {
		if run.process == p {
			run.end = min(run.end, s.now())
		}
	}
}

// leave removes a replica from its cluster, and reports whether it has stopped.
func (s *lifecycleSim) leave(r *lifecycleReplica) bool {
	var n *node.Node
	s.locked(func() {
		n, r.stopping, r.left = r.node, true, true
		s.notef("%s leaves", r.process.name)
	})
	if err := n.Leave(context.Background()); err != nil {
		s.locked(func() { s.notef("%s: Leave: %v", r.name(), err) })
		select {
		case <-n.Closing():
		default:
			s.locked(func() { r.stopping = false })
			return false
		}
	}
	<-r.exited
	return true
}

// work runs the singleton in one process until ctx is done. The stranger uses the same key.
func (s *lifecycleSim) work(ctx context.Context, n *node.Node, p *processRecord) {
	runner := coord.NewRunner(n, "singleton", func(ctx context.Context, lease *coord.Lease) error {
		run := &runRecord{process: p, token: lease.Token(), start: s.now(), end: notYet}
		s.locked(func() {
			if p.end == notYet && !s.finished {
				p.cluster = n.ClusterID()
				s.history.runs = append(s.history.runs, run)
				s.notef("%s runs the singleton in %s with token %d", p.name, shortCluster(p.cluster), run.token)
			}
		})
		s.onRun(ctx, lease, run)
		select {
		case <-ctx.Done():
		case <-lease.Draining():
		}
		time.Sleep(rand.N(s.cfg.stopTime))
		s.locked(func() {
			if run.end == notYet && !s.finished {
				run.end = s.now()
				s.notef("%s ends its run: %v", p.name, context.Cause(ctx))
			}
		})
		return nil
	}, func(c *coord.RunnerConfig) {
		c.Stuck.Exit = func(int) {
			s.locked(func() {
				if p.end == notYet && !p.killed.Load() && !s.finished { // a killed process has nothing left to exit
					p.failure = fmt.Sprintf("the runner exits the process at %v", s.now())
				}
			})
		}
	})
	for ctx.Err() == nil {
		_ = runner.Run(ctx)
		time.Sleep(100 * time.Millisecond)
	}
}

// checkpoint replaces the checkpoint with the token of a run, if its cluster is to have state.
func (s *lifecycleSim) checkpoint(ctx context.Context, lease *coord.Lease, run *runRecord) {
	value, err := lease.LastCheckpoint(ctx)
	record, writes := &checkpointRecord{run: run}, false
	record.found, _ = strconv.ParseUint(string(value), 10, 64) // 0 if there is none
	s.locked(func() {
		p := run.process
		if err != nil || p.stranger || p.end != notYet || s.finished {
			return
		}
		if !slices.Contains(s.granting, p.cluster) {
			s.granting = append(s.granting, p.cluster)
		}
		if writes = s.cfg.hasState(slices.Index(s.granting, p.cluster)); writes {
			s.history.checkpoints = append(s.history.checkpoints, record)
		}
	})
	if writes && lease.Checkpoint(ctx, strconv.AppendUint(nil, run.token, 10)) == nil {
		s.locked(func() {
			record.saved, s.ingredients["checkpoints"] = true, true
			s.notef("%s saves a checkpoint", run.process.name)
		})
	}
}

// noteLoss records the winner that an error of the process names, if any.
func (p *processRecord) noteLoss(err error) {
	if _, rest, lost := strings.Cut(fmt.Sprint(err), "has lost to cluster "); lost {
		p.lostTo, _, _ = strings.Cut(rest, " ")
	}
}

// observe fills in the state of the replicas at the end of a round, and checks the stranger.
// The caller holds s.mu.
func (s *lifecycleSim) observe(round *roundRecord, replicas []*lifecycleReplica) {
	round.end, round.replicas, round.unready = s.now(), nil, nil
	for _, r := range replicas {
		round.replicas = append(round.replicas, r.process)
		if !r.running() {
			round.unready = append(round.unready, r.process.name+": not running")
			continue
		}
		if cluster := r.node.ClusterID(); cluster != "" {
			r.process.cluster = cluster
		}
		if err := r.node.ReadyErr(); err != nil {
			r.process.noteLoss(err)
			round.unready = append(round.unready, fmt.Sprintf("%s: %v", r.process.name, err))
		}
	}
}

// watchStranger records the first time that the stranger is unready or has other members.
func (s *lifecycleSim) watchStranger(replicas []*lifecycleReplica) {
	for watching := true; watching; time.Sleep(200 * time.Millisecond) {
		s.locked(func() {
			for _, r := range replicas {
				if s.finished || !r.running() || r.stopping || r.process.ready == notYet {
					continue
				}
				var ids []string
				for _, m := range r.node.Members() {
					ids = append(ids, m.NodeID)
				}
				slices.Sort(ids)
				if err := r.node.ReadyErr(); err != nil || !slices.Equal(ids, strangerIDs) {
					s.history.disturbances = append(s.history.disturbances, fmt.Sprintf("at %v, %s has the members %v and the readiness error %v", s.now(), r.process.name, ids, err))
				}
			}
			watching = !s.finished && len(s.history.disturbances) == 0
		})
	}
}

var strangerIDs = []string{"stranger-0", "stranger-1", "stranger-2"}

// finish completes the history, kills all replicas and returns their last status.
func (s *lifecycleSim) finish() string {
	var status strings.Builder
	s.locked(func() {
		s.finished = true
		for _, r := range s.all {
			if r.running() {
				st := r.node.Status()
				r.process.cluster = st.ClusterID
				fmt.Fprintf(&status, "%s %.12s at %s: cluster %q, %s, term %d, leader %.12q, %d of %d voters alive, readiness error: %v\n",
					r.process.name, st.NodeID, r.ip, shortCluster(st.ClusterID), st.Role, st.Term, st.LeaderID, st.Quorum.Alive, st.Quorum.Voters, r.node.ReadyErr())
			}
		}
	})
	for _, r := range s.all {
		if r.exited != nil {
			s.crash(r)
		}
	}
	s.wg.Wait()
	return status.String()
}
