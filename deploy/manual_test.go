//go:build unix

package deploy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestManualQuickStart runs every command of the quick start, from the installation on.
func TestManualQuickStart(t *testing.T) {
	s := newShell(t)
	s.must(`cd "$CLONE"`)
	s.follow("quickstart.md", "Build the program", "Start three replicas", "Kill the owner")
	s.follow("operations.md", "Stop work now")
	s.follow("quickstart.md", "Stop")
	if running := s.must("jobs -r"); running != "" {
		t.Errorf("still running: %s", running)
	}
}

// TestManualCounter runs the commands that the manual shows on the counter service.
func TestManualCounter(t *testing.T) {
	s := newShell(t)
	s.must(fmt.Sprintf("ln -s %q $GOBIN", miwnode()))
	s.must(`go() { command go "$1" -C "$CLONE" -o "$PWD" "$2"; }`) // keeps the clone clean
	s.follow("routing.md", "Build a counter")
	s.follow("schedules.md", "Run a cron job")
	s.follow("groups.md", "Spread work over the replicas")
	s.follow("operations.md", "Is my work running?")
	s.follow("groups.md", "Move, pin or pause a workload")
	s.follow("operations.md", "Drain a replica", "Add and remove replicas")
	s.follow("recovery.md", "Backup")
}

// TestManualCommands runs the commands that the manual shows on nodes of miwnode start.
func TestManualCommands(t *testing.T) {
	s := newShell(t)
	s.must(fmt.Sprintf(`ln -s %q $GOBIN && ln -s "$CLONE/examples" .`, miwnode()))
	s.follow("commands.md", "Start a cluster", "Run a command under a lock", "Minimum hold", "Run once, or at most N", "Save progress")
	s.follow("workers.md", "Create a worker", "Change its code or environment", "Roll back", "Stop or delete it", "Workers over HTTP")
	s.follow("clients.md", "The protocol")
}

func TestCheckOutput(t *testing.T) {
	for _, tt := range []struct {
		shown, printed string
		ok             bool
	}{
		{"n1  took 4s, token 1798973205575376\n", "n3 took 1.5ms, token 1798973205575399\n", true},
		{"b\n...\n", "a\nb\nc\n", true},
		{"b\n", "a\nb\n", false},
		{"exit code 124\n", "exit code 1\n", false},
		{"KEY TOKEN\n...\n", "KEY STATE TOKEN\n", false},
		{"n1.log:mail\nn2.log:mail\n", "n1.log:mail\n", false},
	} {
		if err := checkOutput(tt.shown, tt.printed); (err == nil) != tt.ok {
			t.Errorf("checkOutput(%q, %q) = %v", tt.shown, tt.printed, err)
		}
	}
}

// shell is the terminal of a reader: one bash that keeps its variables, functions and jobs.
type shell struct {
	t      *testing.T
	host   string // in place of 127.0.0.1, so that the pages' ports are free
	output string // the file that receives the output of each command
	stdin  io.Writer
	stdout *bufio.Reader // the exit code of each command
}

func newShell(t *testing.T) *shell {
	dir, bin := t.TempDir(), t.TempDir()
	clone, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	cmd := exec.CommandContext(ctx, "bash")
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "MIW_") })
	cmd.Env = append(cmd.Env, "CLONE="+clone, "GOBIN="+bin, "PATH="+bin+":"+os.Getenv("PATH"), "TMPDIR="+dir, "GOSUMDB=off", "LC_ALL=C", "no_proxy=*")
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	s := &shell{t, fmt.Sprintf("127.%d.%d.1", 1+rand.N(250), rand.N(256)), filepath.Join(dir, "output"), stdin, bufio.NewReader(stdout)}
	t.Cleanup(func() {
		defer cancel()
		if t.Failed() {
			logs, _ := s.run("tail -n 30 n?.log")
			t.Log(logs)
		}
		_, _ = s.run("kill $(jobs -p); wait")
		stdin.Close()
		_ = cmd.Wait()
	})
	return s
}

// run returns the output of a script, and an error if any of its commands has failed.
func (s *shell) run(script string) (string, error) {
	script = strings.ReplaceAll(script, "127.0.0.1", s.host)
	fmt.Fprintf(s.stdin, "failed=0; trap 'failed=$?' ERR\n{ %s\n} </dev/null >%q 2>&1\necho $failed\n", script, s.output)
	code, err := s.stdout.ReadString('\n')
	if err == nil && code != "0\n" {
		err = fmt.Errorf("exit code %s", strings.TrimSpace(code))
	}
	return killedJob.ReplaceAllString(read(s.t, s.output), ""), err
}

// killedJob matches the notice of bash, which is not the output of a command.
var killedJob = regexp.MustCompile(`(?m)^bash: line \d+: +\d+ Killed .*\n`)

func (s *shell) must(script string) string {
	s.t.Helper()
	out, err := s.run(script)
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// follow runs the sh and console blocks under headings of a page, and saves a whole Go program as main.go.
func (s *shell) follow(page string, headings ...string) {
	s.t.Helper()
	for _, heading := range headings {
		ran := false
		for _, m := range regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$").FindAllStringSubmatch(section(s.t, page, heading), -1) {
			switch language, block := m[1], m[2]; {
			case language == "go" && strings.HasPrefix(block, "package main"):
				s.must("cat >main.go <<'EOF'\n" + block + "EOF")
			case language == "sh":
				if s.must(block); strings.Contains(block, "2>&1 &") {
					s.awaitOutput("for n in n1 n2 n3; do miwnode health --ready --data-dir $n; done", "...")
				}
				ran = true
			case language == "console":
				for _, step := range strings.Split("\n"+block, "\n$ ")[1:] {
					command, shown, _ := strings.Cut(step, "\n")
					s.check(command, shown)
					ran = true
				}
			}
		}
		if !ran {
			s.t.Fatalf("%s has no commands under %q", page, heading)
		}
	}
}

// query matches the commands that change nothing, and may be repeated until the cluster has caught up.
var query = regexp.MustCompile(`^(grep|miwnode (status|leases|history|groups|schedules|why|plan|worker logs))\b`)

func (s *shell) check(command, shown string) {
	s.t.Helper()
	if query.MatchString(command) {
		s.awaitOutput(command, shown)
	} else if err := checkOutput(shown, s.must(command)); err != nil {
		s.t.Fatalf("%s: %v", command, err)
	}
}

func (s *shell) awaitOutput(command, shown string) {
	s.t.Helper()
	await(s.t, command, func() error {
		out, err := s.run(command)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return checkOutput(shown, out)
	})
}

// varying matches the parts of an output that differ between runs.
var varying = regexp.MustCompile(strings.Join([]string{
	`\d{4}[-/]\d\d[-/]\d\d[ T][\d:.]+Z?`, `\b[\d.]+(ns|µs|ms|s)\b`, // times and durations
	`\S+:\d+:[0-9a-f]{8}`, `\b[0-9a-f]{32}\b`, `\bw[a-z2-7]{26}\b`, `\bn[123]\b`, `\w+@\S+`, // IDs
	`\d{16}`, `(revision|etag)"?[ :]\d+`, `\d (of \d leases|workloads)`, `tick \d+`, `counts/\d`, `^\d `,
}, "|"))

// checkOutput compares the output that a page shows with what was printed. The order of the lines
// does not matter, and "..." stands for any number of them.
func checkOutput(shown, printed string) error {
	normalize := func(text string) (lines []string) {
		for line := range strings.Lines(text) {
			if words := strings.Fields(line); len(words) > 0 {
				lines = append(lines, varying.ReplaceAllString(strings.Join(words, " "), "_"))
			}
		}
		return lines
	}
	rest, partial := normalize(printed), false
	for _, line := range normalize(shown) {
		if line == "..." {
			partial = true
		} else if i := slices.Index(rest, line); i >= 0 {
			rest = slices.Delete(rest, i, i+1)
		} else {
			return fmt.Errorf("the output lacks %q:\n%s", line, printed)
		}
	}
	if len(rest) > 0 && !partial {
		return fmt.Errorf("the page does not show %q of the output:\n%s", rest[0], printed)
	}
	return nil
}
