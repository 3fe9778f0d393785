package jepsen_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// rig is a cluster of real processes with its observer and clients.
type rig struct {
	*harness.Processes
	t      *testing.T
	r      *harness.Recorder
	obs    *harness.Observer
	dir    string
	bin    string // path of miwnode
	self   string // path of the test binary, which is also the observed command
	faults []harness.Fault
	wanted []string           // the keys that must run
	stop   context.CancelFunc // stops clients and readers
	wg     sync.WaitGroup
	ctx    context.Context
}

// busySlack is the allowance for a busy machine in the takeover bounds. The simulations and soak
// runs check the tight bounds.
const busySlack = 10 * time.Second

// binaryDir is the output directory of binary. TestMain removes it.
var binaryDir string

// binary builds miwnode once for all tests of the process.
var binary = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "miw-bin-")
	if err != nil {
		return "", err
	}
	binaryDir = dir
	bin := filepath.Join(dir, "miwnode")
	ldflags := "-ldflags=-w"
	if !soak.Enabled() {
		ldflags += " -X github.com/miwnode/miwnode/jepsen/internal/harness.tortureSlack=" + busySlack.String()
	}
	out, err := exec.Command("go", "build", ldflags, "-o", bin, "../cmd/miwnode").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build miwnode: %w: %s", err, out)
	}
	return bin, nil
})

var procSettings = harness.Settings{
	Nodes: 3, TTL: 4 * time.Second, Renew: 500 * time.Millisecond, Margin: 400 * time.Millisecond, StopBudget: 500 * time.Millisecond,
	DrainTimeout: 5 * time.Second, KillTimeout: time.Second, RaftTimeout: 300 * time.Millisecond,
	Singletons: []string{"solo1", "solo2", "solo3"}, WorkerStop: "100ms",
}

// newRig starts nodes that run the singletons or, if group is not nil, those workloads. A nil
// network means loopback.
func newRig(t *testing.T, name string, network harness.Network, group []string) *rig {
	t.Helper()
	g := bareRig(t)
	g.faults = harness.AllFaults()
	s := procSettings
	s.Net, s.Worker = network, []string{g.self, "worker", g.sock()}
	wanted := s.Singletons
	if group != nil {
		s.Singletons, s.Group, wanted = nil, group, nil
		for _, w := range group {
			wanted = append(wanted, "g/"+w)
		}
	}
	g.wire(s, name, harness.Bounds{Wanted: wanted})
	if group != nil {
		return g
	}
	for i, n := range g.Nodes() {
		g.wg.Go(func() { g.execute(n) })
		c := &harness.Client{
			Name: fmt.Sprintf("c%d", i+1), R: g.r, Rng: rand.New(rand.NewPCG(uint64(rigSeed()), uint64(i))), Rate: 1, Nodes: g.Nodes(), Endpoint: g.Endpoint,
			Load: harness.Load{Keys: []string{"raw1", "raw2"}, TTL: 3 * time.Second, Renew: 500 * time.Millisecond, Hold: time.Second, CallTimeout: 2 * time.Second},
		}
		g.wg.Go(func() { c.Run(g.ctx) })
	}
	return g
}

// bareRig returns a rig without nodes.
func bareRig(t *testing.T) *rig {
	t.Helper()
	bin, err := binary()
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "miwj-") // short: it holds sockets
	if err != nil {
		t.Fatal(err)
	}
	return &rig{t: t, dir: dir, bin: bin, self: self}
}

// sock returns the observer's socket.
func (g *rig) sock() string { return filepath.Join(g.dir, "obs.sock") }

func rigSeed() int64 { return cmp.Or(*seedFlag, 1) }

// wire starts three nodes, their observer and their event readers. The network defaults to
// loopback. It fills in the time bounds of b.
func (g *rig) wire(s harness.Settings, name string, b harness.Bounds) {
	g.t.Helper()
	nodes := []string{"n1", "n2", "n3"}
	if s.Net == nil {
		network, err := harness.NewLoopback(nodes, g.dir)
		if err != nil {
			g.t.Fatal(err)
		}
		g.t.Cleanup(network.Close)
		s.Net = network
	}
	s.Binary, s.Dir = g.bin, g.dir
	s.Args = slices.Concat(s.Args, []string{"--label", "crash-hold=off"}) // the scenarios kill owners on purpose
	b.TTL, b.Election, b.Slack = s.TTL, 2*time.Second, soak.Limit(3*time.Second, busySlack)
	g.wanted = b.Wanted
	g.r = harness.NewRecorder(harness.Meta{Tier: "processes", Name: name, Seed: rigSeed(), Nodes: nodes, Bounds: b})
	var err error
	if g.obs, err = harness.Observe(g.r, g.sock()); err != nil {
		g.t.Fatal(err)
	}
	if g.Processes, err = harness.NewProcesses(s, g.r, g.obs); err != nil {
		g.t.Fatal(err)
	}
	g.ctx, g.stop = context.WithCancel(g.t.Context())
	g.t.Cleanup(g.cleanup)
	g.wg.Go(func() { g.r.Pulse(g.ctx, nodes) })
	started := g.r.Fault(harness.FaultStart, nodes, "cluster startup")
	for _, n := range nodes {
		if err := g.Start(n, false); err != nil {
			g.t.Fatal(err)
		}
	}
	g.ready(30*time.Second, nodes...)
	started()
	for _, n := range nodes {
		g.wg.Go(func() { g.API(n).Follow(g.ctx, g.r, n) })
	}
}

// execute repeatedly runs a command under `miwnode exec` on node.
func (g *rig) execute(node string) {
	self, _ := os.Executable()
	for g.ctx.Err() == nil {
		if g.Up(node) {
			cmd := exec.Command(g.bin, "exec", "--addr", filepath.Join(g.dir, node, "miw.sock"), "--key", "exec1", "--ttl", "3s", "--",
				self, "worker", filepath.Join(g.dir, "obs.sock"), "exec-"+node, "50ms")
			cmd.SysProcAttr = sysproc.NewGroup()
			done := make(chan error, 1)
			if err := cmd.Start(); err == nil {
				go func() { done <- cmd.Wait() }()
				select {
				case <-done:
				case <-g.ctx.Done():
					_ = cmd.Process.Signal(syscall.SIGTERM)
					<-done
				}
			}
		}
		g.pause(200 * time.Millisecond)
	}
}

// pause sleeps for d, or until the rig stops.
func (g *rig) pause(d time.Duration) {
	select {
	case <-time.After(d):
	case <-g.ctx.Done():
	}
}

func (g *rig) ready(within time.Duration, nodes ...string) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), within)
	defer cancel()
	if err := g.WaitReady(ctx, nodes...); err != nil {
		g.t.Fatalf("%v\n%s", err, g.logs())
	}
}

// logs returns the last lines of every node's log.
func (g *rig) logs() string {
	var b strings.Builder
	for _, n := range g.Nodes() {
		raw, _ := os.ReadFile(filepath.Join(g.dir, n+".log"))
		lines := strings.Split(strings.TrimSpace(string(raw)), "\n")
		fmt.Fprintf(&b, "--- %s\n%s\n", n, strings.Join(lines[max(0, len(lines)-15):], "\n"))
	}
	return b.String()
}

func (g *rig) cleanup() {
	g.stop()
	for _, n := range g.Nodes() {
		for _, pid := range append(descendants(g.Pid(n)), g.Pid(n)) {
			if pid > 0 {
				sysproc.Kill(pid)
			}
		}
	}
	g.wg.Wait()
	g.obs.Close()
	for _, pid := range processesOf(g.dir) {
		sysproc.Kill(pid)
	}
	if g.t.Failed() && *keepFlag != "" {
		for _, n := range g.Nodes() {
			if raw, err := os.ReadFile(filepath.Join(g.dir, n+".log")); err == nil {
				_ = os.WriteFile(filepath.Join(reportDir(g.t), n+".log"), raw, 0o644)
			}
		}
	}
	os.RemoveAll(g.dir)
}

// finish stops the work, compares the replicas, stops the nodes and checks the history. The
// basic checks, and those in seen, must have examined something.
func (g *rig) finish(schedule []harness.Step, seen ...string) *harness.Report {
	g.t.Helper()
	g.ready(20*time.Second, g.Nodes()...)
	g.settle()
	g.sample()
	g.stop()
	g.wg.Wait()
	// The readers may have missed the last events, and keys still move while the nodes stop.
	g.r.ReadUntil()
	for _, n := range g.Nodes() {
		if err := g.API(n).Replay(g.t.Context(), g.r, n+"/replay"); err != nil {
			g.t.Errorf("replay the events of %s: %v", n, err)
		}
	}
	g.r.Fault(harness.FaultEnd, g.Nodes(), "cluster shutdown")
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	leaks := harness.Verdict{Check: harness.CheckLeaks, OK: true, Checked: len(g.Nodes())}
	if err := g.StopAll(ctx); err != nil {
		leaks.OK, leaks.Faults = false, append(leaks.Faults, err.Error())
	}
	for deadline := time.Now().Add(20 * time.Second); ; {
		left := processesOf(g.dir)
		if len(left) == 0 {
			break
		}
		if time.Now().After(deadline) {
			for _, pid := range left {
				cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
				leaks.OK, leaks.Faults = false, append(leaks.Faults, fmt.Sprintf("process %d is left: %s", pid, bytes.ReplaceAll(cmdline, []byte{0}, []byte{' '})))
			}
			break
		}
		<-time.After(50 * time.Millisecond)
	}
	g.obs.Close()
	rep := verify(g.t, g.r.Finish(), schedule, leaks)
	g.t.Log(rep.Summary())
	for _, check := range append(seen, harness.CheckOverlap, harness.CheckAcks, harness.CheckEvents) {
		if !slices.ContainsFunc(rep.Verdicts, func(v harness.Verdict) bool { return v.Check == check && v.Checked > 0 }) {
			g.t.Errorf("%s had nothing to check", check)
		}
	}
	if g.t.Failed() {
		g.t.Log(g.logs())
	}
	return rep
}

// settle gives the readers time to catch up and the keys time to get an owner.
func (g *rig) settle() {
	since := g.r.Now()
	g.pause(procSettings.TTL + 5*time.Second)
	// A key that is still idle after this wait fails the take-over check.
	idle := func(key string) bool { return g.obs.Running(key) == 0 }
	for until := g.r.Now() + busySlack; g.r.Now() < until && slices.ContainsFunc(g.wanted, idle); {
		g.pause(50 * time.Millisecond)
	}
	g.r.Notef("", "settled since %v", since)
}

// sample records the replica hashes of all nodes at one revision.
func (g *rig) sample() {
	type copied struct {
		revision uint64
		hash     string
	}
	for range 50 {
		seen := map[string]copied{}
		for _, n := range g.Nodes() {
			var c copied
			h := sha256.New()
			for _, path := range []string{"/v1/leases", "/v1/instances", "/v1/groups", "/v1/history"} {
				ctx, cancel := context.WithTimeout(g.t.Context(), 2*time.Second)
				raw, err := g.API(n).Get(ctx, path, nil)
				cancel()
				if err != nil {
					continue
				}
				var body map[string]any
				dec := json.NewDecoder(bytes.NewReader(raw))
				dec.UseNumber()
				if dec.Decode(&body) != nil {
					continue
				}
				rev, _ := strconv.ParseUint(fmt.Sprint(body["revision"]), 10, 64)
				if c.revision != 0 && rev != c.revision {
					c.revision = 0
					break
				}
				c.revision = rev
				delete(body, "age")
				_ = json.NewEncoder(h).Encode(body)
			}
			c.hash = fmt.Sprintf("%x", h.Sum(nil)[:8])
			seen[n] = c
		}
		same := true
		for _, c := range seen {
			same = same && c.revision != 0 && c.revision == seen["n1"].revision
		}
		if same {
			for n, c := range seen {
				g.r.Sample(n, c.revision, c.hash)
			}
			return
		}
		g.pause(50 * time.Millisecond)
	}
	g.r.Notef("", "the replicas were never sampled at the same revision")
}

// descendants lists all processes below pid.
func descendants(pid int) []int {
	if pid <= 0 {
		return nil
	}
	children := map[int][]int{}
	for _, p := range pids() {
		raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p))
		if err != nil {
			continue
		}
		rest := string(raw[bytes.LastIndexByte(raw, ')')+1:])
		if f := strings.Fields(rest); len(f) > 1 {
			ppid, _ := strconv.Atoi(f[1])
			children[ppid] = append(children[ppid], p)
		}
	}
	var all []int
	for todo := children[pid]; len(todo) > 0; todo = todo[1:] {
		all = append(all, todo[0])
		todo = append(todo, children[todo[0]]...)
	}
	return all
}

func pids() []int {
	entries, _ := os.ReadDir("/proc")
	var all []int
	for _, e := range entries {
		if p, err := strconv.Atoi(e.Name()); err == nil {
			all = append(all, p)
		}
	}
	return all
}

// processesOf lists the processes, except zombies, whose command line contains dir.
func processesOf(dir string) []int {
	var all []int
	for _, p := range pids() {
		raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p))
		if err == nil && p != os.Getpid() && bytes.Contains(raw, []byte(dir)) {
			all = append(all, p)
		}
	}
	return all
}

// settled waits until every singleton runs and has done so for a while.
func (g *rig) settled() {
	g.t.Helper()
	for _, k := range procSettings.Singletons {
		g.owner(k, 0, 20*time.Second)
	}
	g.pause(time.Second)
}

// owner waits until key runs and returns its run.
func (g *rig) owner(key string, since, within time.Duration) (harness.Run, bool) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), soak.Limit(within, within+busySlack))
	defer cancel()
	run, err := g.obs.Started(ctx, key, since)
	if err != nil {
		g.t.Errorf("%v\n%s", err, g.logs())
		return run, false
	}
	return run, true
}

func processTier(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the process tier needs Linux")
	}
}

// schedule draws from the faults that this cluster supports.
func (g *rig) schedule(length time.Duration) []harness.Step {
	seed := cmp.Or(*seedFlag, 1)
	can := slices.DeleteFunc(harness.AllFaults(), func(f harness.Fault) bool { return f.Available(g) != nil })
	steps := harness.Schedule(seed, can, g.Nodes(), length)
	for i := range steps {
		steps[i].For = min(steps[i].For, 6*time.Second)
	}
	return steps
}
