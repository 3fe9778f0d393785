package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/internal/wire"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// TestMain lets the test binary act as miwnode, so that tests run it as users do.
func TestMain(m *testing.M) {
	guard.Main()
	if os.Getenv("MIW_TEST_MAIN") != "" {
		os.Unsetenv("MIW_TEST_MAIN") // child processes must not inherit it
		main()
	}
	// Under nohup or in a background job, exec would pass these on as ignored. Children get the
	// default action for a signal that is caught.
	for _, sig := range []os.Signal{os.Interrupt, syscall.SIGHUP} {
		if signal.Ignored(sig) {
			signal.Notify(make(chan os.Signal, 1), sig)
		}
	}
	testenv.Setup()
	leakcheck.Main(removingReleases{m})
}

// limit is the timeout of every wait in a test. It is generous for busy machines.
const limit = 60 * time.Second

// commandLine runs miwnode in its own directory.
type commandLine struct {
	t   testing.TB
	dir string
	env []string

	binary string // to run instead of this build
	attr   *syscall.SysProcAttr
}

func newCLI(t testing.TB) *commandLine {
	testenv.SkipSlow(t)
	return &commandLine{t: t, dir: t.TempDir()}
}

// with returns a copy of c with additional environment variables.
func (c *commandLine) with(env ...string) *commandLine {
	return &commandLine{t: c.t, dir: c.dir, binary: c.binary, attr: c.attr, env: append(append([]string{}, c.env...), env...)}
}

// in returns a copy of c for another test.
func (c *commandLine) in(t *testing.T) *commandLine {
	return &commandLine{t: t, dir: c.dir, binary: c.binary, attr: c.attr, env: c.env}
}

func (c *commandLine) path(name string) string { return filepath.Join(c.dir, name) }

func (c *commandLine) write(name, text string) string {
	c.t.Helper()
	if err := os.WriteFile(c.path(name), []byte(text), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return c.path(name)
}

func (c *commandLine) command(ctx context.Context, args ...string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		c.t.Fatal(err)
	}
	cmd := exec.CommandContext(ctx, cmp.Or(c.binary, self), args...)
	cmd.Dir, cmd.SysProcAttr = c.dir, c.attr
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "MIW_") {
			cmd.Env = append(cmd.Env, v)
		}
	}
	// By default, the race detector sleeps for a second when a process exits.
	cmd.Env = append(append(cmd.Env, "MIW_TEST_MAIN=1", "GORACE=atexit_sleep_ms=0"), c.env...)
	return cmd
}

// result is the outcome of a command.
type result struct {
	t           testing.TB
	line        string
	code        int
	out, errOut string
	took        time.Duration
}

// run runs a command and waits for it to exit.
func (c *commandLine) run(args ...string) result {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	cmd := c.command(ctx, args...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	began := time.Now()
	err := cmd.Run()
	r := result{t: c.t, line: "miwnode " + strings.Join(args, " "), code: cmd.ProcessState.ExitCode(), out: out.String(), errOut: errOut.String(), took: time.Since(began)}
	if ctx.Err() != nil {
		c.t.Fatalf("%s: did not end within %v\n%s%s", r.line, limit, r.out, r.errOut)
	}
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		c.t.Fatalf("%s: %v", r.line, err)
	}
	return r
}

// ends checks the exit code.
func (r result) ends(code int) result {
	r.t.Helper()
	if r.code != code {
		r.t.Fatalf("%s: code %d, want %d\nstdout: %s\nstderr: %s", r.line, r.code, code, r.out, r.errOut)
	}
	return r
}

// shows checks that standard output contains the texts.
func (r result) shows(texts ...string) result {
	r.t.Helper()
	for _, text := range texts {
		if !strings.Contains(r.out, text) {
			r.t.Fatalf("%s: no %q in\n%s\nstderr: %s", r.line, text, r.out, r.errOut)
		}
	}
	return r
}

// complains checks that standard error is one line that contains the texts.
func (r result) complains(texts ...string) result {
	r.t.Helper()
	if strings.Count(r.errOut, "\n") != 1 || !strings.HasPrefix(r.errOut, "miwnode") {
		r.t.Fatalf("%s: want one line on stderr, got\n%s", r.line, r.errOut)
	}
	return r.says(texts...)
}

// says checks that standard error contains the texts.
func (r result) says(texts ...string) result {
	r.t.Helper()
	for _, text := range texts {
		if !strings.Contains(r.errOut, text) {
			r.t.Fatalf("%s: no %q in\n%s", r.line, text, r.errOut)
		}
	}
	return r
}

// running is a command in the background.
type running struct {
	t    testing.TB
	line string
	cmd  *exec.Cmd
	done <-chan struct{}
	read chan struct{} // closed when all output has been read

	mu   sync.Mutex
	out  bytes.Buffer
	wake chan struct{} // closed at the next output
}

func (c *commandLine) start(args ...string) *running {
	c.t.Helper()
	p := &running{t: c.t, line: "miwnode " + strings.Join(args, " "), cmd: c.command(context.Background(), args...), read: make(chan struct{}), wake: make(chan struct{})}
	r, w, err := os.Pipe()
	if err != nil {
		c.t.Fatal(err)
	}
	p.cmd.Stdout, p.cmd.Stderr = w, w
	proc, err := localcluster.Start(p.cmd)
	if err != nil {
		c.t.Fatal(err)
	}
	p.done = proc.Exited()
	w.Close()
	go func() {
		defer close(p.read)
		defer r.Close()
		_, _ = io.Copy(p, r)
	}()
	c.t.Cleanup(func() {
		_ = p.cmd.Process.Signal(sysproc.SIGCONT)
		if err := localcluster.Stop(limit, proc); err != nil {
			c.t.Errorf("%s: %v", p.line, err)
		}
		<-p.read
		if c.t.Failed() {
			c.t.Logf("%s:\n%s", p.line, p.text())
		}
	})
	return p
}

// Write collects the output.
func (p *running) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.wake)
	p.wake = make(chan struct{})
	return p.out.Write(b)
}

func (p *running) text() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.out.String()
}

// says waits until the output contains text.
func (p *running) says(text string) {
	p.t.Helper()
	until := time.After(limit)
	for {
		p.mu.Lock()
		wake, has := p.wake, strings.Contains(p.out.String(), text)
		p.mu.Unlock()
		if has {
			return
		}
		select {
		case <-wake:
		case <-p.done:
			select {
			case <-p.read:
			case <-until: // an orphaned child may hold the pipe open
			}
			p.mu.Lock()
			has := strings.Contains(p.out.String(), text)
			p.mu.Unlock()
			if !has {
				p.t.Fatalf("%s: ended without saying %q:\n%s", p.line, text, p.text())
			}
		case <-until:
			p.t.Fatalf("%s: does not say %q:\n%s", p.line, text, p.text())
		}
	}
}

func (p *running) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("%s: signal %v: %v", p.line, s, err)
	}
}

// ends waits for the command to exit and checks its code, which is -1 after a fatal
// signal.
func (p *running) ends(code int) {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(limit):
		p.t.Fatalf("%s: goes on:\n%s", p.line, p.text())
	}
	if got := p.cmd.ProcessState.ExitCode(); got != code {
		p.t.Fatalf("%s: code %d, want %d:\n%s", p.line, got, code, p.text())
	}
}

// eventually polls until ok returns true.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for until := time.After(limit); !ok(); {
		select {
		case <-tick.C:
		case <-until:
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// nodeProcess is a running "miwnode start".
type nodeProcess struct {
	*running
	commandLine *commandLine // addresses this node by default
	dir         string
	args        []string
}

// startNode starts a node with its data in dir, and waits until it is ready.
func (c *commandLine) startNode(dir string, args ...string) *nodeProcess {
	c.t.Helper()
	n := c.launchNode(dir, args...)
	n.ready()
	return n
}

func (c *commandLine) launchNode(dir string, args ...string) *nodeProcess {
	c.t.Helper()
	args = append([]string{"start", "--data-dir", dir, "--api", "off"}, args...)
	return &nodeProcess{running: c.start(args...), commandLine: c.with("MIW_DATA_DIR=" + c.path(dir)), dir: c.path(dir), args: args}
}

// again restarts a stopped node on the same data directory.
func (n *nodeProcess) again() {
	n.t.Helper()
	n.running = n.commandLine.start(n.args...)
}

func (n *nodeProcess) client() *admin.Client {
	n.t.Helper()
	c, err := admin.NewClient(admin.Config{Addr: filepath.Join(n.dir, api.SocketName)})
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(c.Close)
	return c
}

func (n *nodeProcess) ready() {
	n.t.Helper()
	c := n.client()
	eventually(n.t, n.line+" is ready", func() bool {
		select {
		case <-n.done:
			n.t.Fatalf("%s: ended:\n%s", n.line, n.text())
		default:
		}
		ctx, cancel := context.WithTimeout(n.t.Context(), time.Second)
		defer cancel()
		_, err := c.Do(ctx, admin.Request{Method: "GET", Path: "/readyz"}, nil)
		return err == nil
	})
}

// get reads from the node's API.
func (n *nodeProcess) get(path string, out any) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), 10*time.Second)
	defer cancel()
	path, raw, _ := strings.Cut(path, "?")
	req := admin.Request{Method: "GET", Path: path, Query: map[string][]string{}}
	for _, pair := range strings.FieldsFunc(raw, func(r rune) bool { return r == '&' }) {
		k, v, _ := strings.Cut(pair, "=")
		req.Query[k] = []string{v}
	}
	if _, err := n.client().Do(ctx, req, out); err != nil {
		n.t.Fatalf("GET %s of %s: %v", path, n.dir, err)
	}
}

// holder returns the node that holds key and its token, or "" if the key is free.
func (n *nodeProcess) holder(key string) (node string, token uint64) {
	n.t.Helper()
	var l wire.Leases
	n.get("/v1/leases?key="+key, &l)
	if len(l.Leases) == 0 || l.Leases[0].Holder == nil {
		return "", 0
	}
	return l.Leases[0].Holder.NodeID, l.Leases[0].Token
}

// clusterAddrs returns n addresses for the nodes of one cluster.
func clusterAddrs(t testing.TB, n int) (addrs []string) {
	t.Helper()
	if runtime.GOOS != "linux" { // only 127.0.0.1 is configured
		addrs, err := localcluster.FreeAddrs(n)
		if err != nil {
			t.Fatal(err)
		}
		return addrs
	}
	host := localcluster.PrivateHost()
	for i := range n {
		addrs = append(addrs, fmt.Sprintf("%s:%d", host, 20001+i))
	}
	return addrs
}

// startCluster starts n nodes named n1, n2, …, and waits until all are ready.
func (c *commandLine) startCluster(n int, args ...string) []*nodeProcess {
	c.t.Helper()
	addrs := clusterAddrs(c.t, n)
	var nodes []*nodeProcess
	for i := range n {
		id := fmt.Sprintf("n%d", i+1)
		own := append([]string{"--id", id, "--bind", addrs[i], "--bootstrap-expect", fmt.Sprint(n)}, args...)
		for j, addr := range addrs {
			if j != i {
				own = append(own, "--join", addr)
			}
		}
		nodes = append(nodes, c.launchNode(id, own...))
	}
	for _, p := range nodes {
		p.ready()
	}
	for _, p := range nodes {
		eventually(c.t, "all have joined", func() bool {
			var all wire.Instances
			var members wire.Members
			p.get("/v1/instances", &all)
			p.get("/v1/members", &members)
			voters := 0
			for _, m := range members.Members {
				if m.Voter {
					voters++
				}
			}
			return len(all.Instances) == n && voters == n
		})
	}
	return nodes
}

// leader waits until one of the nodes is the leader, and returns it.
func leader(t *testing.T, nodes []*nodeProcess) *nodeProcess {
	t.Helper()
	var found *nodeProcess
	eventually(t, "one leads", func() bool {
		for _, n := range nodes {
			var s wire.Status
			n.get("/v1/status", &s)
			if s.Role == "leader" {
				found = n
			}
		}
		return found != nil
	})
	return found
}

func id(n *nodeProcess) string { return filepath.Base(n.dir) }
