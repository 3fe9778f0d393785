package replay

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/overlay"
)

func TestMain(m *testing.M) {
	defer Cleanup()
	m.Run()
}

func TestEditRuntime(t *testing.T) {
	src := t.TempDir()
	original := filepath.Join(src, "a.go")
	if err := os.WriteFile(original, []byte("x y x"), 0o644); err != nil {
		t.Fatal(err)
	}
	files := overlay.Files{}
	if err := editRuntime(files, src, []edit{{"a.go", 2, "x", "($0)"}, {"a.go", 1, "y", "z"}}); err != nil {
		t.Fatal(err)
	}
	if onDisk, _ := os.ReadFile(original); string(onDisk) != "x y x" || files[original] != "(x) z (x)" {
		t.Errorf("the file has %q and its copy %q", onDisk, files[original])
	}
	for _, e := range []edit{{"a.go", 1, "x", ""}, {"a.go", 1, "missing", ""}, {"missing.go", 1, "x", ""}} {
		err := editRuntime(overlay.Files{}, src, []edit{e})
		if text := fmt.Sprint(err); !strings.Contains(text, e.file) || !strings.Contains(text, "this release of Go") {
			t.Errorf("%v: got %v, want the file and the remedy", e, err)
		}
	}
}

// TestRun runs a small simulation whose history differs between any two ordinary runs.
func TestRun(t *testing.T) {
	var totals Totals
	t.Cleanup(func() {
		if got := totals.Counts()["sum of seeds"]; !Exact() && got != 35 {
			t.Errorf("the sum of the seeds 5 to 9 is %d", got)
		}
	})
	Run(t, 5, 5, func(t *testing.T, seed int64) any {
		totals.Add("sum of seeds", int(seed))
		if os.Getenv("FAILING_SEED") == fmt.Sprint(seed) {
			t.Fatal("planted failure")
		}
		history := []any{os.Getpid(), t.TempDir(), string(debug.Stack())}
		synctest.Test(t, func(*testing.T) {
			var mu sync.Mutex
			var wg sync.WaitGroup
			keys := map[struct{ p *int }]int{}
			for i := range 1000 {
				wg.Go(func() {
					select {
					case <-time.After(time.Second):
					case <-time.After(time.Second):
						i = rand.Int()
					}
					mu.Lock()
					defer mu.Unlock()
					keys[struct{ p *int }{&i}] = i
				})
			}
			wg.Wait()
			for _, i := range keys {
				history = append(history, i)
			}
		})
		// After the bubble, a timeout must be able to end a computation.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		for began := time.Now(); ctx.Err() == nil; {
			if time.Since(began) > time.Minute {
				t.Fatal("a busy goroutine was not preempted")
			}
		}
		return history
	}, &totals)
}

func TestExactReplay(t *testing.T) { Compare(t, "TestRun", 1) }

func TestRun_FailurePrintsCommand(t *testing.T) {
	if *exactFlag == 0 {
		t.Skip("runs with -exact")
	}
	t.Setenv("FAILING_SEED", "7")
	out, err := exec.Command(os.Args[0], "-test.run=^TestRun$", "-exact=100").CombinedOutput()
	for _, want := range []string{"planted failure", "make replay TEST=TestRun SEED=7\n"} {
		if err == nil || strings.Count(string(out), want) != 1 {
			t.Errorf("got %v, want one failure with %q:\n%s", err, want, out)
		}
	}
}
