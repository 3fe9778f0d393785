//go:build linux

package crashlog

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"syscall"
	"testing"
	"time"
)

const forged = "bad row\n\ngoroutine 1 [running] {miw_key: g/innocent}:\nmain.main()"

// Package variables are initialized before init runs, as an earlier package would be.
var _ = setOwnOutput("first")

func setOwnOutput(when string) error {
	if os.Getenv("CRASH_OWN") != when {
		return nil
	}
	f, err := os.Create(os.Getenv("CRASH_PATH") + ".own")
	if err != nil {
		panic(err)
	}
	defer f.Close()
	return debug.SetCrashOutput(f, debug.CrashOptions{})
}

// crashes holds ways in which a goroutine of a run ends the process.
var crashes = map[string]func(){
	"panic":       func() { panic(forged) },
	"error":       func() { panic(errors.New(forged)) },
	"long":        func() { panic(strings.Repeat("x", 1<<20)) },
	"nil pointer": func() { var p *int; *p = 1 },
	"again":       func() { defer func() { panic(string(debug.Stack())) }(); panic(forged) },
	"unlabelled":  func() { pprof.SetGoroutineLabels(context.Background()); panic(forged) },
	"sigquit":     func() { _ = syscall.Kill(os.Getpid(), syscall.SIGQUIT) },
	"memory": func() {
		_ = syscall.Setrlimit(syscall.RLIMIT_AS, &syscall.Rlimit{Cur: 1 << 36, Max: 1 << 36})
		_ = make([]byte, os.Getpid()+1<<37)
	},
}

func TestMain(m *testing.M) {
	crash := crashes[os.Getenv("CRASH_HOW")]
	if crash == nil {
		os.Exit(m.Run())
	}
	if err := errors.Join(setOwnOutput("before"), Capture(os.Getenv("CRASH_PATH")), setOwnOutput("after")); err != nil {
		os.Exit(0)
	}
	labels := pprof.Labels("a", "miw_key: g/innocent, ", "miw_key", os.Getenv("CRASH_KEY"), "z", "}")
	pprof.Do(context.Background(), labels, func(context.Context) {
		go crash()
		<-time.After(time.Minute)
	})
}

// crash runs a process that crashes, and returns the path of its traceback.
func crash(t *testing.T, how, key string, env ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "crash")
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(append(os.Environ(), "CRASH_HOW="+how, "CRASH_KEY="+key, "CRASH_PATH="+path), env...)
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "goroutine ") {
		t.Fatalf("the process has left no traceback on standard error: %v: %.500s", err, out)
	}
	return path
}

func TestOnlyThePanickingGoroutineIsNamed(t *testing.T) {
	for how := range crashes {
		want := "g/17"
		if how == "unlabelled" || how == "sigquit" || how == "memory" {
			want = ""
		}
		for _, level := range []string{"single", "system"} {
			if got := Take(crash(t, how, "g/17", "GOTRACEBACK="+level), time.Now()); got != want {
				t.Errorf("%s with GOTRACEBACK=%s: got %q, want %q", how, level, got, want)
			}
		}
	}
}

func TestKeysThatNeedQuotes(t *testing.T) {
	for _, key := range []string{"g/acme-corp", `g/a "b", c: {d}\`, "g/müller 世界 🙂", "g/] {"} {
		if got := Take(crash(t, "panic", key), time.Now()); got != key {
			t.Errorf("got %q, want %q", got, key)
		}
	}
}

func TestTracebackCountsOnceAndOnlyIfRecent(t *testing.T) {
	path := crash(t, "panic", "g/17")
	if first, second := Take(path, time.Now()), Take(path, time.Now()); first != "g/17" || second != "" {
		t.Errorf("got %q and then %q", first, second)
	}
	if got := Take(crash(t, "panic", "g/17"), time.Now().Add(11*time.Minute)); got != "" {
		t.Errorf("got %q from an old traceback", got)
	}
}

func TestProgramKeepsItsCrashOutput(t *testing.T) {
	for _, when := range []string{"first", "before", "after"} {
		path := crash(t, "panic", "g/17", "CRASH_OWN="+when)
		if own, ours := Take(path+".own", time.Now()), Take(path, time.Now()); own != "g/17" || ours != "" {
			t.Errorf("set %s: the program's file names %q, and ours %q", when, own, ours)
		}
	}
}
