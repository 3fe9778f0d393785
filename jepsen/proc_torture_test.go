package jepsen_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// tortureRunner runs `miwnode torture` as a user would, with its own TMPDIR, which must be
// empty afterwards.
type tortureRunner struct {
	t   *testing.T
	bin string
	tmp string
}

func newTortureRunner(t *testing.T) *tortureRunner {
	t.Helper()
	processTier(t)
	bin, err := binary()
	if err != nil {
		t.Fatal(err)
	}
	tmp, err := os.MkdirTemp("", "miwq-") // short, because it holds sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(tmp) })
	return &tortureRunner{t: t, bin: bin, tmp: tmp}
}

func (x *tortureRunner) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, x.bin, append([]string{"torture"}, args...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+x.tmp)
	return cmd
}

// run runs the command to completion.
func (x *tortureRunner) run(args ...string) (code int, stdout, stderr string) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), 3*time.Minute)
	defer cancel()
	cmd := x.command(ctx, args...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); err != nil && !isExit(err) {
		x.t.Fatal(err)
	}
	if i := slices.Index(args, "--report"); i >= 0 {
		x.t.Cleanup(func() { // runs before the directory is removed
			if x.t.Failed() {
				report, _ := os.ReadFile(filepath.Join(args[i+1], "report.txt"))
				x.t.Logf("report of %q:\n%s", args, report)
			}
		})
	}
	return cmd.ProcessState.ExitCode(), out.String(), errOut.String()
}

func isExit(err error) bool {
	_, ok := errors.AsType[*exec.ExitError](err)
	return ok
}

// leavesNothing checks that no directories, processes or mounts are left.
func (x *tortureRunner) leavesNothing() {
	x.t.Helper()
	entries, err := os.ReadDir(x.tmp)
	if err != nil {
		x.t.Fatal(err)
	}
	for _, e := range entries {
		x.t.Errorf("%s is left", filepath.Join(x.tmp, e.Name()))
	}
	for _, pid := range processesOf(x.tmp) {
		x.t.Errorf("process %d is left", pid)
	}
	mounts, _ := os.ReadFile("/proc/mounts")
	if strings.Contains(string(mounts), x.tmp) {
		x.t.Error("a mount is left")
	}
}

// TestProcessTorture runs a short test on loopback and checks the exit code, the report and
// the cleanup. A violation added to the recording must be found by --check.
func TestProcessTorture(t *testing.T) {
	t.Parallel()
	x := newTortureRunner(t)
	dir := filepath.Join(t.TempDir(), "report")
	// Without starve, which needs permission, the seed gives every user the same schedule.
	sets := slices.DeleteFunc(harness.FaultSetNames(harness.FaultSets()), func(name string) bool { return name == "starve" })
	code, out, errOut := x.run("--nemesis", strings.Join(sets, ","), "--nodes", "3", "--for", "15s", "--network", "loopback", "--seed", "11", "--report", dir)
	if code != 0 {
		t.Fatalf("exit code %d\n%s\n%s", code, out, errOut)
	}
	x.leavesNothing()
	for _, want := range []string{"all guarantees held", "held    P1 one owner", "report.html", "--seed 11"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if strings.Contains(out, "unseen") {
		t.Errorf("a check had nothing to examine:\n%s", out)
	}
	for _, name := range []string{"report.html", "report.txt", "report.json", "history.jsonl", "logs/n1.log", "logs/n2.log", "logs/n3.log"} {
		if st, err := os.Stat(filepath.Join(dir, name)); err != nil || st.Size() == 0 {
			t.Errorf("%s: %v, want a non-empty file", name, err)
		}
	}
	f, err := os.Open(filepath.Join(dir, "history.jsonl"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	h, err := harness.ReadJSONL(f)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := h.Meta.Bounds.Slack, soak.Limit(2*time.Second, busySlack); got != want {
		t.Errorf("the bounds have a slack of %v, want %v", got, want)
	}
	// A run with too little activity proves nothing.
	if c := harness.Count(h); c.Grants < 15 || c.Runs < 15 || c.Faults < 2 || c.Samples < 5 || c.Ops < 50 {
		soakErrorf(t, "too little activity: %+v", c)
	}

	// Duplicate the second half of the longest run on another node.
	twin := h.Runs[0]
	for _, r := range h.Runs {
		if r.Node != "" && r.Stop-r.Start > twin.Stop-twin.Start {
			twin = r
		}
	}
	twin.Proc, twin.Node, twin.Start = "n9/1", "n9", (twin.Start+twin.Stop)/2
	plant(t, filepath.Join(dir, "history.jsonl"), twin)
	code, out, errOut = x.run("--check", dir)
	if code != 1 || !strings.Contains(errOut, "P1 one owner (run-overlap)") || !strings.Contains(out, twin.Key) {
		t.Errorf("planted overlap: exit code %d, want 1 and the name of the guarantee\n%s\n%s", code, out, errOut)
	}
	page, err := os.ReadFile(filepath.Join(dir, "report.html"))
	if err != nil || !strings.Contains(string(page), "Violated: ") {
		t.Errorf("the page was not rewritten: %v", err)
	}
}

// TestProcessTorture_Interrupted ensures that Ctrl-C stops the run with a report, that a
// second one stops it at once without a report, and that neither leaves anything behind.
func TestProcessTorture_Interrupted(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		signal int // number of signals
		awaits []string
		report bool
	}{
		{"once", 1, []string{"injecting faults", " + "}, true}, // " + " is a fault
		{"twice", 2, []string{"injecting faults", " + "}, false},
		{"while it starts", 1, []string{" nodes, 10m0s"}, false}, // its first line
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newTortureRunner(t)
			dir := filepath.Join(t.TempDir(), "report")
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			cmd := x.command(ctx, "--for", "10m", "--network", "loopback", "--report", dir)
			var errOut bytes.Buffer
			cmd.Stderr = &errOut
			lines := started(t, cmd)
			for _, text := range c.awaits {
				await(t, lines, text)
			}
			var last time.Time
			for i := range c.signal {
				last = time.Now()
				if err := cmd.Process.Signal(os.Interrupt); err != nil {
					t.Fatal(err)
				}
				if i == 0 {
					await(t, lines, "Stopping early")
				}
			}
			rest, _ := io.ReadAll(lines)
			_ = cmd.Wait() // the exit code is checked below
			// Usually it takes less than half a second.
			if took := time.Since(last); !c.report && took > 5*time.Second {
				soakErrorf(t, "the last ^C ended it after %v", took)
			}
			if code, want := cmd.ProcessState.ExitCode(), 128+int(syscall.SIGINT); code != want {
				t.Errorf("exit code %d, want %d\n%s\n%s", code, want, rest, errOut.String())
			}
			if _, err := os.Stat(filepath.Join(dir, "report.html")); (err == nil) != c.report {
				t.Errorf("report: %v, want one: %v", err, c.report)
			}
			x.leavesNothing()
		})
	}
}

// started starts cmd and returns its standard output.
func started(t *testing.T, cmd *exec.Cmd) *bufio.Reader {
	t.Helper()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return bufio.NewReader(out)
}

// TestProcessTorture_Killed ensures that a run removes and reports the leftovers of a killed
// run at startup. It is not parallel, because any other run would remove the namespaces first.
func TestProcessTorture_Killed(t *testing.T) {
	x := newTortureRunner(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	args := []string{"--for", "10m", "--report", filepath.Join(t.TempDir(), "report")}
	first := x.command(ctx, args...)
	await(t, started(t, first), "injecting faults")
	if err := first.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = first.Wait() // it was killed
	dirs, err := filepath.Glob(filepath.Join(x.tmp, "*"))
	if err != nil || len(dirs) != 1 || len(processesOf(dirs[0])) == 0 {
		t.Fatalf("leftovers %v (%v): want one directory with running processes", dirs, err)
	}
	second := x.command(ctx, args...)
	lines := started(t, second)
	await(t, lines, "note: removed leftovers of a killed run: "+dirs[0]+" with ")
	if left := processesOf(dirs[0]); len(left) > 0 {
		t.Errorf("processes %v are left", left)
	}
	if _, err := os.Lstat(dirs[0]); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s is left: %v", dirs[0], err)
	}
	await(t, lines, "injecting faults")
	for _, until := range []string{"Stopping early", ""} {
		if err := second.Process.Signal(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		if until != "" {
			await(t, lines, until)
		}
	}
	_, _ = io.ReadAll(lines)
	_ = second.Wait() // it was interrupted
	x.leavesNothing()
	for _, pid := range []int{first.Process.Pid, second.Process.Pid} {
		if spaces, _ := filepath.Glob(fmt.Sprintf("/run/netns/miw%d-*", pid)); len(spaces) > 0 {
			t.Errorf("%v are left", spaces)
		}
	}
}

func await(t *testing.T, lines *bufio.Reader, want string) {
	t.Helper()
	var seen strings.Builder
	for {
		line, err := lines.ReadString('\n')
		seen.WriteString(line)
		if err != nil {
			t.Fatalf("%v before a line with %q:\n%s", err, want, seen.String())
		}
		if strings.Contains(line, want) {
			return
		}
	}
}

// wrap returns a binary that runs a shell command on its arguments and then executes miwnode.
func (x *tortureRunner) wrap(command string) string {
	x.t.Helper()
	path := filepath.Join(x.t.TempDir(), "miwnode")
	script := fmt.Sprintf("#!/bin/sh\n%s\nexec '%s' \"$@\"\n", command, x.bin)
	// A file that this process has open for writing cannot be executed while other tests fork.
	if err := exec.Command("sh", "-c", `printf %s "$1" >"$0" && chmod +x "$0"`, path, script).Run(); err != nil {
		x.t.Fatal(err)
	}
	return path
}

// TestProcessTorture_Hang ensures that the liveness check holds when a command hangs, and catches
// a build that ignores the stall timeout. The run also covers --keys, whose work cannot hang.
func TestProcessTorture_Hang(t *testing.T) {
	t.Parallel()
	x := newTortureRunner(t)
	args := []string{"--nodes", "3", "--for", "5s", "--network", "loopback", "--ephemeral", "--keys", "30", "--nemesis", "hang", "--seed", "1", "--report"}
	code, out, errOut := x.run(append(args, filepath.Join(t.TempDir(), "report"))...)
	if code != 0 || !strings.Contains(out, "held    never silently idle") || !strings.Contains(out, " - hang ") {
		t.Errorf("exit code %d, want 0 after a hang\n%s\n%s", code, out, errOut)
	}
	buggy := x.wrap(`[ "$2" = keys ] && set -- "$@" --stall-timeout 1h`)
	code, out, errOut = x.run(append(args, filepath.Join(t.TempDir(), "report"), "--binary", buggy)...)
	if code != 1 || !strings.Contains(errOut, "never silently idle (liveness)") {
		t.Errorf("planted bug: exit code %d, want 1 and the name of the guarantee\n%s\n%s", code, out, errOut)
	}
	x.leavesNothing()
}

// TestProcessTorture_Starve ensures that the guarantees hold while all nodes are busy, and that the
// limit reaches a node. Without permission, the run must say why it cannot.
func TestProcessTorture_Starve(t *testing.T) {
	t.Parallel()
	x := newTortureRunner(t)
	args := []string{"--for", "6s", "--network", "loopback", "--nemesis", "starve", "--seed", "1", "--report", filepath.Join(t.TempDir(), "report")}
	if _, err := localcluster.NewCPULimits(x.tmp); err != nil {
		if code, _, errOut := x.run(args...); code != 1 || !strings.Contains(errOut, "throttle: a CPU limit needs") {
			t.Errorf("exit code %d, want 1 and the reason\n%s", code, errOut)
		}
		t.Skip(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := x.command(ctx, args...)
	lines := started(t, cmd)
	await(t, lines, "+ busy-all")
	seen := make(chan error, 1)
	go func() {
		seen <- localcluster.Retry(ctx, func(context.Context) error {
			for _, pid := range localcluster.Children(cmd.Process.Pid) {
				groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
				args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
				if bytes.Contains(groups, []byte("/miwt-")) && bytes.Contains(args, []byte("torture\x00busy")) {
					return nil
				}
			}
			return errors.New("no busy node was in a cgroup of the run")
		})
	}()
	out, _ := io.ReadAll(lines)
	err := cmd.Wait()
	cancel()
	if err := errors.Join(err, <-seen); err != nil || !bytes.Contains(out, []byte("held    P1 one owner")) {
		t.Errorf("%v, want a run in which all guarantees held\n%s", err, out)
	}
	x.leavesNothing()
}

// TestProcessTorture_Deploy replaces and scales real replicas under other faults.
func TestProcessTorture_Deploy(t *testing.T) {
	t.Parallel()
	runs := [][]string{{"--for", "8s", "--network", "loopback", "--seed", "28", "--ephemeral"}}
	if soak.Enabled() {
		runs = append(runs, []string{"--for", "1m", "--network", "loopback"})
		if harness.NamespacesAvailable() == nil {
			runs = append(runs, []string{"--for", "1m", "--network", "namespaces"}, []string{"--for", "1m", "--network", "namespaces", "--ephemeral"})
		}
	}
	for _, args := range runs {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			x := newTortureRunner(t)
			dir := filepath.Join(t.TempDir(), "report")
			code, out, errOut := x.run(append(args, "--nemesis", "replace,scale,partition,pause,kill", "--report", dir)...)
			if code != 0 {
				t.Fatalf("exit code %d\n%s\n%s", code, out, errOut)
			}
			x.leavesNothing()
			timeline, err := os.ReadFile(filepath.Join(dir, "report.txt"))
			if err != nil || !strings.Contains(string(timeline), "-3 is ready") {
				t.Errorf("fewer than three replicas were replaced (%v):\n%s", err, out)
			}
		})
	}
}

// plant adds a run to a recorded history.
func plant(t *testing.T, path string, r harness.Run) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := json.NewEncoder(f).Encode(map[string]any{"type": "run", "run": r}); err != nil {
		t.Fatal(err)
	}
}
