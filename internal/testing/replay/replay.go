// Package replay runs the seeds of a simulation so that they can be repeated exactly.
//
// With the flag -exact, a test builds its package again with an edited copy of the Go runtime,
// in which the seed determines all random numbers and the order of goroutines. It then starts
// that binary once for each seed. Without the flag, seeds are ordinary parallel subtests.
// The flag -delays adds the delays of package delay to that binary.
package replay

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/soak"
)

var (
	exactFlag  = flag.Int("exact", 0, "percentage of the seeds to run in exact mode, each in its own process")
	seedFlag   = flag.Int64("exact.seed", 0, "internal: the seed of this process")
	resultFlag = flag.String("exact.result", "", "internal: the file for the result of this process")
)

// Limits of a seed's process. It collects no garbage until it reaches memoryLimit.
const (
	memoryLimit = "2GiB"
	timeLimit   = 10 * time.Minute
)

// result is what the process of a seed reports to the test.
type result struct {
	Digest string
	Totals []map[string]int
}

// Exact reports whether this process runs a single seed in exact mode.
func Exact() bool { return *resultFlag != "" }

// Run calls simulate for n consecutive seeds, in parallel subtests of the top-level test t, which
// must not be parallel itself. simulate returns its history, as any value that JSON can encode.
// It may run in another process, from which only its additions to totals are copied back.
// Only its first synctest bubble is repeated exactly.
func Run(t *testing.T, from int64, n int, simulate func(t *testing.T, seed int64) (history any), totals ...*Totals) {
	if Exact() {
		t.Run(fmt.Sprint("seed=", *seedFlag), func(t *testing.T) { runExactly(t, simulate, totals) })
		return
	}
	if Delays() && *exactFlag < 100 {
		t.Fatal("-delays works only in exact mode; add -exact 100")
	}
	// Every node start opens a raft log, so less frequent garbage collection pays off.
	percent := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(percent) })
	if *exactFlag > 0 {
		binary(t) // a failed build is reported once
	}
	test := t.Name()
	for i := range n {
		seed := from + int64(i)
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			if 100*i >= *exactFlag*n {
				simulate(t, seed)
				return
			}
			for j, counts := range runProcess(t, test, seed).Totals {
				totals[j].AddAll(counts)
			}
		})
	}
}

// Compare runs a seed of the named test in two concurrent processes, and fails t unless their
// histories are equal. The second has env added to its environment. Without -exact, it skips t.
func Compare(t *testing.T, test string, seed int64, env ...string) {
	if *exactFlag == 0 {
		t.Skip("runs with -exact")
	}
	binary(t)
	var first result
	var wg sync.WaitGroup
	wg.Go(func() { first = runProcess(t, test, seed) })
	second := runProcess(t, test, seed, env...)
	wg.Wait()
	if first.Digest != second.Digest {
		t.Errorf("seed %d of %s gave the histories %s and %s; -artifacts keeps them", seed, test, first.Digest, second.Digest)
	}
}

// runExactly runs the seed of this process and writes its result.
func runExactly(t *testing.T, simulate func(*testing.T, int64) any, totals []*Totals) {
	var history any
	defer func() { // also after t.FailNow
		text, err := json.Marshal(history)
		if err != nil {
			t.Fatal(err)
		}
		text = bytes.ReplaceAll(text, fmt.Append(nil, "pid", 1e8+syscall.Getpid()), nil) // in temporary names
		if err := os.WriteFile(filepath.Join(t.ArtifactDir(), "history.json"), text, 0o644); err != nil {
			t.Error(err)
		}
		r := result{Digest: fmt.Sprintf("%.8x", sha256.Sum256(text))}
		for _, total := range totals {
			r.Totals = append(r.Totals, total.Counts())
		}
		var mem runtime.MemStats
		runtime.ReadMemStats(&mem)
		t.Logf("history %s, %d MiB of memory", r.Digest, mem.Sys>>20)
		if mem.NumGC > 0 {
			t.Log("the garbage collector ran, so a replay may differ")
		}
		text, _ = json.Marshal(r) // strings and numbers cannot fail
		if err := os.WriteFile(*resultFlag, text, 0o644); err != nil {
			t.Error(err)
		}
	}()
	// Addresses seldom differ between runs. Vary them, so that Compare finds what depends on them.
	var padding []any
	for i := range syscall.Getpid() * 37 % 500 {
		padding = append(padding, make(chan int), make([]*int, i))
	}
	runtime.KeepAlive(padding)
	if Delays() {
		injectDelays(t)
	}
	cryptotest.SetGlobalRandom(t, uint64(*seedFlag))
	history = simulate(t, *seedFlag)
}

// runProcess runs one seed of a test in a new process, and fails t if the seed fails.
func runProcess(t *testing.T, test string, seed int64, env ...string) (r result) {
	path := filepath.Join(t.TempDir(), "result.json")
	args := append(inheritedFlags(), "-test.v", "-test.run=^"+test+"$", fmt.Sprint("-exact.seed=", seed), "-exact.result="+path)
	// Without preemption, -test.timeout cannot end a busy loop. SIGQUIT prints all stacks.
	ctx, cancel := context.WithTimeout(t.Context(), timeLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary(t), args...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }, 10*time.Second
	cmd.Env = append(append(os.Environ(), env...), "GOMAXPROCS=1", "GODEBUG=asyncpreemptoff=1", "GOGC=off", "GOMEMLIMIT="+memoryLimit)
	out, err := cmd.CombinedOutput()
	t.Logf("output of seed %d:\n%s", seed, out)
	if err != nil {
		t.Errorf("%v; replay: %s", err, Command(test, seed))
	}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		t.Errorf("the process left no result: %v", err)
	}
	return r
}

// inheritedFlags returns the flags of this process that also apply to the process of a seed.
func inheritedFlags() (args []string) {
	artifacts := flag.Lookup("test.artifacts").Value.String() == "true"
	flag.Visit(func(f *flag.Flag) {
		switch prefix, rest, _ := strings.Cut(f.Name, "."); prefix {
		case "exact", "seed", "seeds", "from":
			return
		case "test":
			if !artifacts || rest != "artifacts" && rest != "outputdir" {
				return
			}
		}
		args = append(args, "-"+f.Name+"="+f.Value.String())
	})
	return args
}

// Command returns the shell command that runs a seed of a top-level test in exact mode.
func Command(test string, seed int64) string {
	command := fmt.Sprintf("make replay TEST=%s SEED=%d", test, seed)
	if args := inheritedFlags(); len(args) > 0 {
		command += " FLAGS='" + strings.Join(args, " ") + "'"
	}
	if soak.Enabled() {
		command = "MIW_SOAK=1 " + command
	}
	return command
}
