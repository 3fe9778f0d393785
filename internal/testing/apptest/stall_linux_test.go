package apptest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/soak"
)

// TestStallReplica is a process of TestProcess_StalledRunMoves. Its run hangs when standard input
// ends. It reports on standard output.
func TestStallReplica(t *testing.T) {
	kind, manner, ok := strings.Cut(os.Getenv("STALL_CASE"), "_")
	if !ok {
		t.Skip("started by TestProcess_StalledRunMoves")
	}
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		t.Fatal(err)
	}
	hang := make(chan struct{})
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); close(hang) }()
	work := func(ctx context.Context, l *miwnode.Lease) error {
		lock, err := os.Create("lock")
		if err != nil {
			return err
		}
		defer lock.Close()
		if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
			fmt.Println("overlap:", err)
		}
		fmt.Println("running after", lastFailure(app.Node().View()))
		if manner == "ignores" {
			ctx = context.WithoutCancel(ctx)
		}
		return beatUntilHung(ctx, l, hang)
	}
	const timeout = 2 * time.Second
	switch kind {
	case "singleton":
		app.Singleton("k", work, func(c *miwnode.SingletonConfig) { c.StallTimeout = timeout })
	case "group":
		app.Group("g", []string{"k"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) },
			func(c *miwnode.GroupConfig) { c.StallTimeout = timeout })
	case "worker":
		app.Worker("w", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) },
			func(c *miwnode.WorkerSpec) { c.StallTimeout = timeout })
	}
	go func() {
		await(t, "the address", func() bool { return app.Node().Addr() != "" })
		fmt.Println("listening on", app.Node().Addr())
	}()
	slog.SetLogLoggerLevel(slog.LevelWarn)
	app.Main()
}

func beatUntilHung(ctx context.Context, l *miwnode.Lease, hang <-chan struct{}) error {
	for {
		l.Heartbeat()
		select {
		case <-time.After(10 * time.Millisecond):
		case <-l.Draining():
			return nil
		case <-hang:
			<-ctx.Done()
			return nil
		}
	}
}

func lastFailure(v *fsm.View) string {
	last := "no failure"
	events, _ := v.Events(fsm.EventID{})
	for e := range events {
		if e.Type == fsm.EventWorkloadFailed {
			last = e.Note.Reason
		}
	}
	return last
}

type stallReplica struct {
	*exec.Cmd
	stdin io.Closer
}

type replicaLine struct {
	from *stallReplica
	text string
}

// startStallReplicas starts a cluster of three processes, and returns their reports.
func startStallReplicas(t *testing.T, name string) <-chan replicaLine {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	self, err := os.Executable()
	check(err)
	dir, lines := t.TempDir(), make(chan replicaLine, 100)
	var join []string
	for _, id := range []string{"a", "b", "c"} {
		r := &stallReplica{Cmd: exec.CommandContext(t.Context(), self, "-test.run=^TestStallReplica$")}
		r.Dir, r.Stderr, r.WaitDelay = dir, t.Output(), 100*time.Millisecond
		r.Env = []string{"STALL_CASE=" + name, "MIW_ID=" + id, "MIW_DATA_DIR=" + filepath.Join(dir, id), "MIW_BIND=127.0.0.1:0", "MIW_BOOTSTRAP_EXPECT=3", "MIW_JOIN=" + strings.Join(join, ",")}
		r.stdin, err = r.StdinPipe()
		check(err)
		stdout, err := r.StdoutPipe()
		check(err)
		check(r.Start())
		t.Cleanup(func() { _ = r.Wait() })
		out := bufio.NewScanner(stdout)
		if !out.Scan() || !strings.HasPrefix(out.Text(), "listening on ") {
			t.Fatalf("%s did not start: %s", id, out.Text())
		}
		join = append(join, strings.TrimPrefix(out.Text(), "listening on "))
		go func() {
			for out.Scan() {
				lines <- replicaLine{r, out.Text()}
			}
		}()
	}
	return lines
}

func TestProcess_StalledRunMoves(t *testing.T) {
	var cases sync.WaitGroup // they mostly wait, so they need no core each
	for _, name := range []string{"singleton_obeys", "singleton_ignores", "group_obeys", "group_ignores", "worker_ignores"} {
		cases.Go(func() { t.Run(name, func(t *testing.T) { testStalledRunMoves(t, name) }) })
	}
	cases.Wait()
}

func testStalledRunMoves(t *testing.T, name string) {
	lines := startStallReplicas(t, name)
	expect := func(prefix string, within time.Duration) *stallReplica {
		t.Helper()
		var line replicaLine
		select {
		case line = <-lines:
		case <-time.After(within):
		}
		if !strings.HasPrefix(line.text, prefix) || prefix == "" && line.text != "" {
			t.Fatalf("got %q within %v, want %q", line.text, within, prefix)
		}
		return line.from
	}
	owner := expect("running after no failure", time.Minute)
	if name == "singleton_obeys" { // a pause of the whole process is no stall
		_ = owner.Process.Signal(syscall.SIGSTOP)
		expect("", 2500*time.Millisecond)
		_ = owner.Process.Signal(syscall.SIGCONT)
		expect("", 500*time.Millisecond)
	}
	hung := time.Now()
	_ = owner.stdin.Close()
	// The stall timeout, the stop budget and one second. Even the loose limit is below the TTL.
	if expect("running after stalled: no heartbeat for 2s, at apptest.beatUntilHung", soak.Limit(4*time.Second, 8*time.Second)) == owner {
		t.Error("the run did not move")
	}
	t.Logf("moved after %v", time.Since(hung))
	if strings.HasSuffix(name, "ignores") {
		if _ = owner.Wait(); owner.ProcessState.ExitCode() != 75 {
			t.Errorf("the owner ended with %v, want exit code 75", owner.ProcessState)
		}
	}
}
