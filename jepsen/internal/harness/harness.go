package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// harness is the cluster of a Torture run, with its network, disks, clients and observer.
type harness struct {
	*Processes
	t     *Torture
	dir   string
	net   Network
	disks *Disks
	r     *Recorder
	obs   *Observer
	faultSets,
	all []FaultSet
	orchestrator *orchestrator // nil: the members are fixed

	limits   *localcluster.CPULimits // nil unless a fault needs them and they work
	noLimits error                   // why verbThrottle is unavailable, or nil

	goClients *GoClients
	sockets   map[string]*apiclient.Client // by node; they carry the requests of goClients

	sources   workerSources
	pool      *CatalogPool // nil if workers cannot run on this machine
	operators sync.WaitGroup
	fullDisks map[string]func() // owned by the nemesis; ends the fault, by node
	fills     int               // owned by the nemesis; number of full-disk faults so far

	work         context.Context // stops the clients
	stop         context.CancelFunc
	clients      sync.WaitGroup
	watch        context.Context // stops the event readers and the monitors
	stopWatching context.CancelFunc
	watchers     sync.WaitGroup

	mu      sync.Mutex
	ending  bool                     // guarded by mu; no more nodes may be started
	leaving map[string]chan struct{} // guarded by mu; closed when the node has stopped
	starved map[string]int           // guarded by mu; number of active faults, by node
}

var _ Machines = (*harness)(nil)

// tortureSlack is the Bounds.Slack of a run. It is a string so that tests on a busy machine can
// raise it with the linker's -X flag.
var tortureSlack = "2s"

// open creates the network, the disks and the observer. It starts no nodes.
func (h *harness) open() error {
	t := h.t
	h.leaving, h.fullDisks = map[string]chan struct{}{}, map[string]func(){}
	h.work, h.stop = context.WithCancel(context.Background())
	h.watch, h.stopWatching = context.WithCancel(context.Background())
	var nodes []string
	hosts := t.Nodes
	if deploys(t.Plagues) {
		hosts += SpareHosts
	}
	for i := range hosts {
		nodes = append(nodes, NodeName(i))
	}
	var err error
	if h.net, err = t.network(nodes, h.dir); err != nil {
		return err
	}
	if h.disks, err = NewDisks(h.dir, nodes); err != nil {
		return err
	}
	s := t.timing()
	s.Binary, s.Dir, s.Nodes, s.Net, s.Ended = t.Binary, h.dir, t.Nodes, h.net, h.handleExit
	s.Singletons, s.Group, s.WorkerStop, s.Stops = tortureSingletons, tortureGroup, "100ms", tortureStops
	// The explicit --ephemeral accepts a directory on overlayfs. No earlier cluster can have left holders.
	s.Args = []string{fmt.Sprint("--ephemeral=", t.Ephemeral), "--bootstrap-grant-delay=0s", "--stall-timeout", tortureStallTimeout.String()}
	stall := tortureStallTimeout + s.StopBudget
	wanted := append([]string(nil), tortureSingletons...)
	for _, w := range tortureGroup {
		wanted = append(wanted, "g/"+w)
	}
	for i := range t.Keys {
		wanted = append(wanted, bulkKey(i))
	}
	sock := filepath.Join(h.dir, "obs.sock")
	s.Worker = append(append([]string(nil), t.Worker...), sock)
	if h.sources, err = WriteWorkerSources(h.dir, s.Worker); err != nil {
		return err
	}
	slack, err := time.ParseDuration(tortureSlack)
	if err != nil {
		return err
	}
	h.r = NewRecorder(Meta{Tier: tierProcesses, Name: "torture", Seed: t.Seed, Nodes: nodes, Bounds: Bounds{
		TTL: s.TTL, Election: 2 * time.Second, Slack: slack, Stall: stall, Wanted: wanted,
		Sound: []string{h.sources.Good, h.sources.uploaded}, Invalid: []string{h.sources.Invalid},
	}})
	if h.obs, err = Observe(h.r, sock); err != nil {
		return err
	}
	if h.Processes, err = newProcesses(s, hosts, h.r, h.obs); err != nil {
		return err
	}
	h.bulkKeys = t.Keys
	if needs(t.Plagues, verbThrottle) {
		h.starved = map[string]int{}
		h.limits, h.noLimits = localcluster.NewCPULimits(h.dir)
		if h.noLimits == nil {
			h.wrapper = []string{"torture", "busy", h.dir}
		}
	}
	if err := h.openGoClients(); err != nil {
		return err
	}
	if t.Ephemeral || hosts > t.Nodes {
		h.orchestrator = NewOrchestrator(h, h.r, t.Nodes, t.Ephemeral, 50*time.Millisecond)
	}
	h.faultSets, t.Setup.Missing = Available(t.Plagues, h)
	if err := h.enableWorkers(); err != nil {
		t.Setup.Missing = append(t.Setup.Missing, err.Error())
	}
	h.all = t.Plagues
	t.Setup.Network, t.Setup.Machine, t.Setup.Nemesis = h.net.Name()+", "+h.disks.Kind(), machine(), FaultSetNames(h.faultSets)
	t.Setup.Timing = map[string]string{
		"session-ttl": s.TTL.String(), "renew-interval": s.Renew.String(), "margin": s.Margin.String(), "stop-budget": s.StopBudget.String(),
		"drain-timeout": s.DrainTimeout.String(), "kill-timeout": s.KillTimeout.String(), "raft-timeout": s.RaftTimeout.String(),
	}
	t.Setup.Began = time.Now().Round(time.Second)
	h.r.SetUp(t.Setup)
	if len(h.faultSets) == 0 {
		return fmt.Errorf("none of the selected faults is available: %s", strings.Join(t.Setup.Missing, "; "))
	}
	t.mu.Lock()
	t.r, t.notices = h.r, t.Setup.notices()
	t.mu.Unlock()
	return nil
}

// network creates the requested network. The default is namespaces if they support all
// selected faults, and loopback otherwise.
func (t *Torture) network(nodes []string, dir string) (Network, error) {
	if t.Network != NetworkLoopback {
		err := NamespacesAvailable()
		if err == nil {
			n, nerr := NewNamespaces(nodes)
			if nerr == nil && (t.Network == NetworkNamespaces || !needs(t.Plagues, VerbShape) || n.Can(VerbShape) == nil) {
				return n, nil
			}
			err = nerr
			if n != nil {
				err = n.Can(VerbShape)
				n.Close()
			}
		}
		if t.Network == NetworkNamespaces {
			return nil, err
		}
		t.Setup.Loopback = err.Error()
	}
	return NewLoopback(nodes, dir)
}

// start starts the nodes and waits until all wanted keys run.
func (h *harness) start(ctx context.Context) error {
	h.watchers.Go(func() { h.r.Pulse(h.watch, h.Nodes()) })
	h.watchers.Go(h.monitor)
	h.t.setStage(fmt.Sprintf("starting %d nodes", h.t.Nodes))
	begun := h.r.Fault(FaultStart, h.Nodes(), "cluster startup")
	for _, n := range h.Nodes() {
		if err := h.Start(n, false); err != nil {
			return err
		}
	}
	rctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := h.WaitReady(rctx, h.present()...); err != nil {
		return fmt.Errorf("%w\n%s", err, h.lastLines())
	}
	begun()
	h.t.setStage("waiting for all work to start")
	if !h.awaitAllRunning(ctx, h.r.h.Meta.Bounds.takeOver()) && ctx.Err() == nil {
		h.r.Notef("", "some work is not running after startup")
	}
	h.measure(ctx, Before)
	return context.Cause(ctx)
}

// awaitAllRunning waits until every wanted key runs, and reports whether that happened in
// time.
func (h *harness) awaitAllRunning(ctx context.Context, within time.Duration) bool {
	for until := h.r.Now() + within; ; {
		idle := 0
		for _, k := range h.r.h.Meta.Bounds.Wanted {
			if h.obs.Running(k) == 0 {
				idle++
			}
		}
		if idle == 0 && !h.hanging() {
			return true
		}
		if h.r.Now() > until || !sleep(ctx, 50*time.Millisecond) {
			return false
		}
	}
}

// injectFaults starts the clients and event readers, executes the seed's schedule and returns
// its steps.
func (h *harness) injectFaults(ctx context.Context) []Step {
	nodes, seed := h.Nodes(), h.t.Seed
	rng := func(i int) *rand.Rand { return rand.New(rand.NewPCG(uint64(seed), uint64(i))) }
	for i, n := range nodes {
		h.clients.Go(func() { h.API(n).Follow(h.watch, h.r, n) })
		h.clients.Go(func() { h.execute(n) })
		h.watchers.Go(func() { h.recordListings(n) })
		if i >= h.t.Nodes {
			continue
		}
		client := &Client{
			Name: fmt.Sprintf("c%d", i+1), R: h.r, Rng: rng(i), Rate: 1, Nodes: nodes, Endpoint: h.Endpoint,
			Load: Load{Keys: tortureRaw, TTL: 3 * time.Second, Renew: 400 * time.Millisecond, Hold: time.Second, CallTimeout: 2 * time.Second},
		}
		h.clients.Go(func() { client.Run(h.work) })
		jobs := &JobClient{Name: fmt.Sprintf("b%d", i+1), Jobs: tortureJobs, R: h.r, Rng: rng(100 + i), Nodes: nodes, Endpoint: h.up}
		h.clients.Go(func() { jobs.Run(h.work) })
	}
	h.clients.Go(func() {
		for sleep(h.work, 2*time.Second) {
			h.SampleCopies(h.work)
		}
	})
	h.clients.Go(func() {
		for sleep(h.work, 5*time.Second) {
			for _, g := range h.gauges(h.work, During) {
				h.r.Gauge(g)
			}
		}
	})
	h.watchers.Go(func() { EndHolds(h.watch, h.r, h.resume) })
	h.operateWorkers(ctx)
	h.goClients.Start()
	var faults []Fault
	for _, p := range h.faultSets {
		faults = append(faults, p.Faults...)
	}
	ofNodes := slices.DeleteFunc(slices.Clone(h.faultSets), func(s FaultSet) bool { return s.Name == httpFaultSet })
	steps := WithHTTPFaults(BalancedSchedule(seed, ofNodes, nodes, h.t.Length), seed, faults, h.t.Length)
	h.t.setStage("injecting faults")
	h.t.mu.Lock()
	h.t.began = h.r.Now()
	h.t.mu.Unlock()
	tctx, cancel := context.WithTimeout(ctx, h.t.Length)
	defer cancel()
	if h.t.Ephemeral {
		faults = ForEphemeral(faults)
	}
	if h.orchestrator != nil {
		h.orchestrator.Start(h.work)
	}
	var pauses sync.WaitGroup
	if needs(h.faultSets, VerbPause) {
		pauses.Go(func() { h.pauseReceivers(tctx, rng(300)) })
	}
	(&Nemesis{C: h, R: h.r, Faults: faults, orchestrator: h.orchestrator}).Run(tctx, steps)
	<-tctx.Done()
	pauses.Wait()
	if h.finishDeploy() {
		steps = append(steps, h.coverUnseen(ctx, &Nemesis{C: h, R: h.r, Faults: faults})...)
	}
	if ctx.Err() != nil {
		h.t.Setup.Stopped = true
		h.r.SetUp(h.t.Setup)
		h.r.Notef("", "stopped early: %v", context.Cause(ctx))
	}
	return steps
}

// up returns a node's API, or nil while its process is down.
func (h *harness) up(node string) *HTTPEndpoint {
	if !h.Up(node) {
		return nil
	}
	return h.API(node)
}

// execute repeatedly runs a command under `miwnode exec` on node.
func (h *harness) execute(node string) {
	for h.work.Err() == nil {
		if h.Up(node) {
			argv := append([]string{h.t.Binary, "exec", "--addr", filepath.Join(h.dir, node, "miw.sock"), "--key", tortureExec, "--ttl", "3s", "--"}, h.s.Worker...)
			cmd := h.Command(node, append(argv, "exec-"+node, "50ms")...)
			done := make(chan error, 1)
			if err := cmd.Start(); err == nil {
				go func() { done <- cmd.Wait() }()
				select {
				case <-done:
				case <-h.work.Done():
					_ = cmd.Process.Signal(syscall.SIGTERM)
					<-done
				}
			}
		}
		sleep(h.work, 200*time.Millisecond)
	}
}

// monitor polls for the leader and for violations that are detectable during the run.
func (h *harness) monitor() {
	for i := 0; sleep(h.watch, 500*time.Millisecond); i++ {
		l := h.Leader()
		h.t.mu.Lock()
		h.t.leader = l
		h.t.mu.Unlock()
		if i%6 != 0 {
			continue
		}
		history := (&History{Runs: h.r.runsSoFar()}).indexed()
		violations := append(checkOverlap(history).Faults, checkTokens(history).Faults...)
		h.t.mu.Lock()
		h.t.violations = violations
		h.t.mu.Unlock()
	}
}

// handleExit records an unexpected exit and restarts the node, as a supervisor would.
func (h *harness) handleExit(node string, code int) {
	h.mu.Lock()
	ending := h.ending
	h.mu.Unlock()
	if ending {
		return
	}
	h.r.Exit(Exit{Node: node, Code: code, Last: h.lastLine(node)})
	back := h.r.Fault("down", []string{node}, node+" exited unexpectedly")
	defer back()
	if !sleep(h.watch, time.Second) {
		return
	}
	if err := h.Start(node, false); err != nil {
		h.r.Notef(node, "start: %v", err)
	}
	rctx, cancel := context.WithTimeout(h.watch, 30*time.Second)
	defer cancel()
	// If the node does not become ready, the recovery check reports it.
	for slices.Contains(h.present(), node) && !h.Ready(rctx, node) && sleep(rctx, 20*time.Millisecond) {
	}
}

// Start implements Cluster. It first waits for a graceful stop in progress, and does nothing
// on a vacant host or once shutdown has begun.
func (h *harness) Start(node string, newAddress bool) error {
	if !slices.Contains(h.present(), node) {
		return nil
	}
	h.mu.Lock()
	left := h.leaving[node]
	h.mu.Unlock()
	if left != nil {
		h.Resume(node) // the caller is the nemesis, which cannot heal a pause while it waits here
		<-left
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ending {
		return nil
	}
	if err := h.Processes.Start(node, newAddress); err != nil {
		return err
	}
	return h.disks.reapplyLimit(node)
}

// log returns the path of a node's log.
func (h *harness) log(node string) string { return filepath.Join(h.dir, node+".log") }

func (h *harness) lastLine(node string) string {
	raw, _ := os.ReadFile(h.log(node))
	text := strings.TrimSpace(string(raw))
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// lastLines returns the last lines of every node's log.
func (h *harness) lastLines() string {
	var b strings.Builder
	for _, n := range h.present() {
		raw, _ := os.ReadFile(h.log(n))
		lines := strings.Split(strings.TrimSpace(string(raw)), "\n")
		fmt.Fprintf(&b, "%s: %s\n", n, strings.Join(lines[max(0, len(lines)-3):], "\n    "))
	}
	return strings.TrimSpace(b.String())
}

// Can implements Cluster.
func (h *harness) Can(v Verb) error {
	switch v {
	case VerbCrashHost, VerbDisk, VerbDrain, verbBusy, verbHang, verbDeploy:
		return nil
	case verbThrottle:
		return h.noLimits
	}
	return h.Processes.Can(v)
}

// CrashHost implements Machines.
func (h *harness) CrashHost(node string) {
	victims := marked(h.dir)
	if pid := h.Pid(node); pid != 0 {
		h.signal(node, syscall.SIGKILL) // the rest is killed before the guard notices
	}
	for pid, of := range victims {
		if of == node {
			sysproc.Kill(pid)
		}
	}
	h.Crash(node) // waits for the exit
}

// Drain implements Machines.
func (h *harness) Drain(ctx context.Context, node string) error {
	return h.mark(ctx, node, faultDrain, 2)
}

// Undrain implements Machines. A drain outlives the drained process, so after a failure
// Undrain keeps retrying in the background.
func (h *harness) Undrain(ctx context.Context, node string) error {
	err := h.mark(context.WithoutCancel(ctx), node, "un"+faultDrain, 3)
	if err == nil || h.work.Err() != nil {
		return err
	}
	h.clients.Go(func() {
		over := h.r.Fault(faultDrain, []string{node}, node+" is still drained")
		defer over()
		for h.work.Err() == nil && h.mark(h.work, node, "un"+faultDrain, 3) != nil {
		}
	})
	return nil
}

// mark marks a node's current instance through any node that responds.
func (h *harness) mark(ctx context.Context, node, mark string, tries int) error {
	err := errors.New("no node responds")
	for i := range tries {
		id, gone := h.nodeID(node)
		if gone != nil {
			return nil
		}
		for _, via := range h.Nodes() {
			if via == node && i%2 == 0 || !h.Up(via) {
				continue
			}
			mctx, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
			err = h.API(via).MarkNode(mctx, id, mark)
			cancel()
			if err == nil {
				return nil
			}
		}
		if !sleep(ctx, 200*time.Millisecond) {
			break
		}
	}
	return fmt.Errorf("%s %s: %w", mark, node, err)
}

// leaveBound returns how long a graceful stop may take.
func (h *harness) leaveBound() time.Duration {
	return StopBound(h.s.DrainTimeout+h.s.KillTimeout, h.s.TTL, h.s.RaftTimeout, h.t.Ephemeral)
}

// StopBound allows for the drain, a TTL for work that cannot be handed over, and the calls.
func StopBound(drain, ttl, raftTimeout time.Duration, ephemeral bool) time.Duration {
	bound := drain + ttl + 10*time.Second
	if ephemeral { // a voter waits for 60 raft timeouts instead of 20
		bound += 40 * raftTimeout
	}
	return bound
}

// Leave implements Cluster. It returns without waiting for the exit, so that other faults can
// overlap the stop. Start waits instead.
func (h *harness) Leave(_ context.Context, node string) error {
	h.beginLeave(node)
	return nil
}

// beginLeave starts a graceful stop and returns a channel that is closed when it is over. It
// joins a stop in progress, because a second SIGTERM would make the node exit at once.
func (h *harness) beginLeave(node string) <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	if left := h.leaving[node]; left != nil {
		return left
	}
	left := make(chan struct{})
	if !h.Up(node) {
		close(left)
		return left
	}
	h.leaving[node] = left
	h.clients.Go(func() {
		h.leave(node)
		h.mu.Lock()
		delete(h.leaving, node)
		h.mu.Unlock()
		close(left)
	})
	return left
}

// awaitLeaveBound waits until ctx is done or the bound of a stop has passed, and returns the bound.
// Time in which a node is starved does not count: a voter then waits longer rather than take its vote away.
func (h *harness) awaitLeaveBound(ctx context.Context, from time.Duration) time.Duration {
	const step = 100 * time.Millisecond
	bound := h.leaveBound()
	for h.r.Now()-from < bound && syncutil.Sleep(ctx, step) == nil {
		h.mu.Lock()
		for _, faults := range h.starved {
			if faults > 0 {
				bound += step
				break
			}
		}
		h.mu.Unlock()
	}
	return bound
}

// leave stops a node gracefully, and kills it if that exceeds its bound.
func (h *harness) leave(node string) {
	if !h.Up(node) {
		return
	}
	from := h.r.Now()
	ctx, cancel := context.WithCancel(context.Background())
	bound := make(chan time.Duration)
	go func() {
		limit := h.awaitLeaveBound(ctx, from)
		cancel()
		bound <- limit
	}()
	err := h.Processes.Leave(ctx, node)
	cancel()
	h.r.Leave(Leave{Node: node, From: from, Took: h.r.Now() - from, Bound: <-bound, Done: err == nil})
	if err != nil {
		h.Crash(node)
	}
}
