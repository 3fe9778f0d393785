package apptest

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
)

// TestPauseReplica is the process of TestProcess_Pause. It reports on standard output.
func TestPauseReplica(t *testing.T) {
	kind := os.Getenv("PAUSE_CASE")
	if kind == "" {
		t.Skip("started by TestProcess_Pause")
	}
	app, err := miwnode.New(miwnode.FromEnv())
	if err != nil {
		t.Fatal(err)
	}
	work := func(ctx context.Context, l *miwnode.Lease) error {
		fmt.Println("running")
		<-ctx.Done()
		fmt.Println("told; valid:", l.Valid())
		for i := 0; i < 20 || kind == "ignores"; i++ {
			<-time.After(10 * time.Millisecond)
		}
		return nil
	}
	switch kind {
	case "singleton", "ignores":
		app.Singleton("k", work)
	case "once":
		app.Once("k", work)
	case "group":
		app.Group("g", []string{"k"}, func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) })
	case "worker":
		app.Worker("w", func(ctx context.Context, r miwnode.WorkerRun) error { return work(ctx, r.Lease) })
	case "schedule":
		app.Schedule("s", "@every 1s", func(ctx context.Context, r miwnode.ScheduleRun) error { return work(ctx, r.Lease) })
	case "lock":
		go func() {
			for {
				if l, err := app.Acquire(t.Context(), "k", coord.WithStuck(coord.StuckConfig{WhenLost: coord.PolicyExit})); err == nil {
					_ = work(l.Context(), l)
					_ = l.Release(t.Context())
				}
			}
		}()
	}
	app.Main()
}

// Ensures that a pause beyond the TTL, and further pauses while the work stops, end the process
// only if the work ignores its context.
func TestProcess_Pause(t *testing.T) {
	var cases sync.WaitGroup // they mostly wait, so they need no core each
	for _, kind := range []string{"singleton", "once", "group", "worker", "schedule", "lock", "ignores"} {
		cases.Go(func() { t.Run(kind, func(t *testing.T) { testPause(t, kind) }) })
	}
	cases.Wait()
}

func testPause(t *testing.T, kind string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestPauseReplica$")
	cmd.Stderr, cmd.WaitDelay = t.Output(), 100*time.Millisecond
	cmd.Env = []string{"PAUSE_CASE=" + kind, "MIW_DATA_DIR=" + t.TempDir(), "MIW_BIND=127.0.0.1:0", "MIW_SESSION_TTL=4s", "MIW_STOP_BUDGET=1s"}
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	out := bufio.NewScanner(stdout)
	expect := func(want string) {
		t.Helper()
		if out.Scan(); out.Text() != want {
			t.Fatalf("got %q, want %q", out.Text(), want)
		}
	}
	pause := func(d time.Duration) {
		_ = cmd.Process.Signal(syscall.SIGSTOP)
		<-time.After(d)
		_ = cmd.Process.Signal(syscall.SIGCONT)
	}
	expect("running")
	pause(4 * time.Second)
	expect("told; valid: false")
	for range 5 {
		pause(300 * time.Millisecond)
		<-time.After(5 * time.Millisecond)
	}
	if kind != "ignores" {
		expect("running")
	} else if _ = cmd.Wait(); cmd.ProcessState.ExitCode() != 75 {
		t.Errorf("the process ended with %v, want exit code 75", cmd.ProcessState)
	}
}
