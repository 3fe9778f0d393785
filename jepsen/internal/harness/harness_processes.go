package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
)

// Settings configures a cluster of processes.
type Settings struct {
	Binary string // path of the miwnode binary
	Worker []string
	Dir    string // holds data directories, logs and sockets; must be short for the sockets
	Nodes  int
	TTL, Renew, Margin, StopBudget,
	DrainTimeout, KillTimeout, RaftTimeout time.Duration
	// Singletons are the keys for which every node runs the Worker command.
	Singletons []string
	// Group lists the workloads of group "g", each of which runs the Worker command. If it is
	// nil, there is no group.
	Group []string
	// Args are additional flags for `miwnode start`.
	Args []string
	// WorkerStop is how long a command takes to stop: a duration, or "deaf" for never. Stops
	// overrides it by key.
	WorkerStop string
	Stops      map[string]string
	Net        Network
	// Ended, if not nil, is called when a node's process exits unexpectedly.
	Ended func(node string, code int)
}

// Processes is a cluster of real processes. It implements Cluster.
type Processes struct {
	s   Settings
	r   *Recorder
	obs *Observer

	wrapper  []string // the arguments before "start"
	bulkKeys int      // size of the bulk group

	mu    sync.Mutex
	procs map[string]*process // guarded by mu
	names []string
}

type process struct {
	name     string
	id       string // the node ID of its next start
	vacant   bool   // there is no replica to start
	boots    int
	cmd      *exec.Cmd // nil while the node is down
	exited   chan struct{}
	stopped  bool // paused by SIGSTOP
	wanted   bool // no stop was requested
	endpoint *HTTPEndpoint
}

// proc returns the name of the latest process, as used in Run.Proc.
func (pr *process) proc() string { return fmt.Sprintf("%s/%d", pr.name, pr.boots) }

// tierProcesses is the Meta.Tier of a cluster of real processes.
const tierProcesses = "processes"

var _ Cluster = (*Processes)(nil)

// NewProcesses prepares a cluster. No node runs until Start is called.
func NewProcesses(s Settings, r *Recorder, obs *Observer) (*Processes, error) {
	return newProcesses(s, s.Nodes, r, obs)
}

// newProcesses is NewProcesses on a number of hosts, of which those beyond s.Nodes are vacant.
func newProcesses(s Settings, hosts int, r *Recorder, obs *Observer) (*Processes, error) {
	p := &Processes{s: s, r: r, obs: obs, procs: map[string]*process{}}
	for i := range hosts {
		name := NodeName(i)
		e, err := NewHTTPEndpoint(filepath.Join(s.Dir, name, "miw.sock"))
		if err != nil {
			return nil, err
		}
		p.names = append(p.names, name)
		p.procs[name] = &process{name: name, id: name, vacant: i >= s.Nodes, endpoint: e}
	}
	return p, nil
}

// NodeName returns the name of the i-th node of a cluster of processes, counting from 0.
func NodeName(i int) string { return fmt.Sprintf("n%d", i+1) }

// Nodes implements Cluster.
func (p *Processes) Nodes() []string { return p.names }

// Endpoint returns the node's API, or nil while its process is down.
func (p *Processes) Endpoint(node string) Endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pr := p.procs[node]; pr.cmd != nil {
		return pr.endpoint
	}
	return nil
}

// API returns the node's API, whether or not the node is up.
func (p *Processes) API(node string) *HTTPEndpoint { return p.procs[node].endpoint }

// Up implements Cluster.
func (p *Processes) Up(node string) bool { return p.Endpoint(node) != nil }

// Pid returns the process ID of a node, or 0 while it is down.
func (p *Processes) Pid(node string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pr := p.procs[node]; pr.cmd != nil {
		return pr.cmd.Process.Pid
	}
	return 0
}

func (p *Processes) procName(node string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.procs[node].proc()
}

// Leader implements Cluster. It returns the leader that most responding nodes report.
func (p *Processes) Leader() string {
	var (
		mu    sync.Mutex
		votes = map[string]int{}
		wg    sync.WaitGroup
	)
	for _, n := range p.names {
		if !p.Up(n) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
			defer cancel()
			if s, err := p.API(n).Status(ctx); err == nil && s.LeaderID != "" {
				mu.Lock()
				votes[HostOf(s.LeaderID)]++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	best := ""
	for _, n := range p.names {
		if votes[n] > votes[best] {
			best = n
		}
	}
	return best
}

// Can implements Cluster.
func (p *Processes) Can(v Verb) error {
	switch v {
	case VerbCut, VerbShape, VerbAddress:
		return p.s.Net.Can(v)
	case VerbRate, VerbSuspend, VerbWall:
		return fmt.Errorf("%s is not supported for real processes", v)
	case VerbStep, VerbAil:
		return errNoFailpoints
	case verbThrottle, verbBusy:
		return errNoStarvation
	case verbHang:
		return errNoHangs
	case verbDeploy:
		return errNoOrchestrator
	}
	return nil
}

// Start implements Cluster.
func (p *Processes) Start(node string, _ bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	pr := p.procs[node]
	if pr.cmd != nil || pr.vacant {
		return nil
	}
	pr.boots++
	args := []string{
		"start", "--data-dir", filepath.Join(p.s.Dir, node), "--id", pr.id, "--api", "off",
		"--bootstrap-expect", fmt.Sprint(p.s.Nodes),
		"--session-ttl", p.s.TTL.String(), "--renew-interval", p.s.Renew.String(), "--margin", p.s.Margin.String(), "--stop-budget", p.s.StopBudget.String(),
		"--drain-timeout", p.s.DrainTimeout.String(), "--kill-timeout", p.s.KillTimeout.String(), "--raft-timeout", p.s.RaftTimeout.String(),
	}
	args = append(append(args, p.s.Args...), p.s.Net.flags(node)...)
	for _, n := range p.names {
		if !p.procs[n].vacant { // including its own address, as a DNS name would
			args = append(args, "--join", p.s.Net.address(n))
		}
	}
	for _, k := range p.s.Singletons {
		args = append(args, "--singleton", k+"="+p.worker(node, k))
	}
	if p.s.Group != nil {
		path, err := p.groupFile(node)
		if err != nil {
			return fmt.Errorf("start %s: %w", node, err)
		}
		args = append(args, "--group", path)
	}
	if p.bulkKeys > 0 {
		args = append([]string{"torture", "keys", p.obs.l.Addr().String(), pr.proc(), bulkGroup, fmt.Sprint(p.bulkKeys)}, args...)
	}
	cmd := p.Command(node, slices.Concat([]string{p.s.Binary}, p.wrapper, args)...)
	cmd.Env = append(cmd.Env, fmt.Sprintf("%s=%d", bootVariable, pr.boots))
	exited := make(chan struct{})
	log, flush, err := p.pipeLog(node, pr.proc(), cmd, exited)
	if err != nil {
		return fmt.Errorf("start %s: %w", node, err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", node, err)
	}
	pr.cmd, pr.exited, pr.wanted, pr.stopped = cmd, exited, true, false
	p.r.Notef(node, "process %d started (boot %d)", cmd.Process.Pid, pr.boots)
	go func() {
		err := cmd.Wait()
		p.mu.Lock()
		if pr.cmd == cmd {
			pr.cmd = nil
		}
		wanted := pr.wanted
		p.r.Notef(node, "process %d exited: %s", cmd.Process.Pid, cmp.Or(errText(err), "exit 0"))
		p.mu.Unlock()
		close(exited)
		if wanted && p.s.Ended != nil {
			flush()
			p.s.Ended(node, cmd.ProcessState.ExitCode())
		}
	}()
	return nil
}

// Command returns a command that runs on a node's host and is marked as part of this cluster.
// It gets its own process group, so that Ctrl-C at the terminal reaches only the harness. It
// does not inherit MIW_ variables, which are meant for other nodes.
func (p *Processes) Command(node string, argv ...string) *exec.Cmd {
	argv = append(p.s.Net.exec(node), argv...)
	cmd := exec.Command(argv[0], argv[1:]...)
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "MIW_") {
			cmd.Env = append(cmd.Env, v)
		}
	}
	// A killed node leaves its heartbeat files in TMPDIR.
	cmd.Env = append(cmd.Env, markVariable+"="+p.s.Dir+"/"+node, "TMPDIR="+p.s.Dir)
	cmd.SysProcAttr = sysproc.NewGroup()
	return cmd
}

// worker returns the shell command line that runs key on node.
func (p *Processes) worker(node, key string) string {
	return shellWords(append(slices.Clone(p.s.Worker), node, cmp.Or(p.s.Stops[key], p.s.WorkerStop)))
}

// shellWords quotes a command line for a shell.
func shellWords(argv []string) string {
	words := slices.Clone(argv)
	for i, w := range words {
		words[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
	}
	return strings.Join(words, " ")
}

// groupFile writes the node's group file and returns its path.
func (p *Processes) groupFile(node string) (path string, err error) {
	var b strings.Builder
	b.WriteString("group: g\nrebalance: graceful\nworkloads:\n")
	for _, w := range p.s.Group {
		fmt.Fprintf(&b, "  - {key: %s, run: %q}\n", w, p.worker(node, "g/"+w))
	}
	path = filepath.Join(p.s.Dir, node+".yaml")
	return path, os.WriteFile(path, []byte(b.String()), 0o644)
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// WaitReady waits until the nodes are ready.
func (p *Processes) WaitReady(ctx context.Context, nodes ...string) error {
	for _, n := range nodes {
		for {
			cctx, cancel := context.WithTimeout(ctx, time.Second)
			_, err := p.API(n).Get(cctx, "/readyz", nil)
			cancel()
			if err == nil {
				break
			}
			if !sleep(ctx, 20*time.Millisecond) {
				return fmt.Errorf("%s is not ready: %w", n, err)
			}
		}
	}
	return nil
}

func (p *Processes) signal(node string, sig syscall.Signal) (exited chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pr := p.procs[node]
	if pr.cmd == nil {
		return nil
	}
	switch sig {
	case syscall.SIGKILL, syscall.SIGTERM:
		pr.wanted = false
	case sysproc.SIGSTOP:
		pr.stopped = true
	case sysproc.SIGCONT:
		pr.stopped = false
	}
	_ = pr.cmd.Process.Signal(sig) // if it has exited, the waiting goroutine records that
	return pr.exited
}

// Pause implements Cluster with SIGSTOP.
func (p *Processes) Pause(node string) { p.signal(node, sysproc.SIGSTOP) }

// Resume implements Cluster with SIGCONT.
func (p *Processes) Resume(node string) { p.signal(node, sysproc.SIGCONT) }

// Crash implements Cluster with SIGKILL and waits for the process to exit.
func (p *Processes) Crash(node string) {
	if exited := p.signal(node, syscall.SIGKILL); exited != nil {
		<-exited
	}
}

// Leave implements Cluster with SIGTERM.
func (p *Processes) Leave(ctx context.Context, node string) error {
	p.Resume(node) // a stopped process does not handle SIGTERM
	exited := p.signal(node, syscall.SIGTERM)
	if exited == nil {
		return nil
	}
	select {
	case <-exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s did not stop: %w", node, context.Cause(ctx))
	}
}

// StepDown implements Cluster.
func (p *Processes) StepDown(ctx context.Context) error {
	l := p.Leader()
	if l == "" {
		return errors.New("no leader")
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return p.API(l).StepDown(ctx)
}

// Cut implements Cluster.
func (p *Processes) Cut(from, to string) {
	if err := p.s.Net.Cut(from, to); err != nil {
		p.r.Notef(from, "%v", err)
	}
}

// Mend implements Cluster.
func (p *Processes) Mend(from, to string) {
	if err := p.s.Net.Mend(from, to); err != nil {
		p.r.Notef(from, "%v", err)
	}
}

// Shape implements Cluster.
func (p *Processes) Shape(from, to string, delay, jitter time.Duration, loss float64) {
	if err := p.s.Net.Shape(from, to, delay, jitter, loss); err != nil {
		p.r.Notef(from, "%v", err)
	}
}

// SetRate does nothing for real processes.
func (p *Processes) SetRate(string, float64) {}

// Suspend does nothing for real processes.
func (p *Processes) Suspend(string, time.Duration) {}

// StepWall does nothing for real processes.
func (p *Processes) StepWall(string, time.Duration) {}

// StopAll stops all nodes gracefully and concurrently, and kills those that are still running
// when ctx is done.
func (p *Processes) StopAll(ctx context.Context) error {
	var errs []error
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, n := range p.names {
		wg.Go(func() {
			if err := p.Leave(ctx, n); err != nil {
				mu.Lock()
				errs = append(errs, err)
				mu.Unlock()
				p.Crash(n)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// killMarked kills every process of a cluster, including orphans, and returns their number.
func killMarked(dir string) int {
	killed := map[int]struct{}{}
	for range 40 { // a process may have forked just before it was killed
		left := marked(dir)
		if len(left) == 0 {
			break
		}
		for pid := range left {
			killed[pid] = struct{}{}
			sysproc.Kill(pid)
		}
		sleep(context.Background(), 50*time.Millisecond)
	}
	return len(killed)
}
