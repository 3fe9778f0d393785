package miwtest_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
	"github.com/miwnode/miwnode/miwtest"
)

// failures are failing tests, each run in a separate process, and their expected output.
var failures = []struct {
	name string
	test func(t *testing.T, c *miwtest.Cluster)
	want []string
}{
	{
		"a leaked goroutine", func(t *testing.T, c *miwtest.Cluster) {
			c.Deploy(runner("k", func(ctx context.Context, l *coord.Lease) error {
				go forgotten()
				return good(ctx, l)
			}))
			c.WaitOwner("k")
		},
		[]string{"1 goroutines are still running 1m0s after all nodes stopped: goroutines that a program starts must return when its context is done", "miwtest_test.forgotten("},
	},
	{
		"a program that fails", func(t *testing.T, c *miwtest.Cluster) {
			c.Deploy(func(context.Context, *miwtest.Node) error { return errors.New("no database") })
			time.Sleep(time.Second)
		},
		[]string{"the program on node 0 failed: no database", "the program on node 2 failed"},
	},
	{
		"a missing expected violation", func(_ *testing.T, c *miwtest.Cluster) { c.Expect(miwtest.Stale) },
		[]string{`expected a violation of kind "stale work", none was seen`},
	},
	{
		"an unexpected violation prints the timeline", func(_ *testing.T, c *miwtest.Cluster) {
			c.Deploy(runner("k", ignoresContext))
			owner := c.WaitOwner("k")
			c.Drain(owner)
			c.WaitIdle(owner)
		},
		[]string{`stuck run at 35.`, "miwtest_test.ignoresContext(", "seed 1; timeline", "node 2 starts, boot 1", `runs "k" with token`, " is draining", `VIOLATION the run of "k"`},
	},
	{
		"a wait that times out", func(_ *testing.T, c *miwtest.Cluster) { c.WaitOwner("nobody's", 1) },
		[]string{`not within 1m0s: a run of "nobody's" on node 1`, "voters 3 alive 3"},
	},
	{
		"a lease of another cluster", func(t *testing.T, c *miwtest.Cluster) {
			other := coordtest.New(coordtest.Timing{})
			defer other.Close()
			l, err := coord.Acquire(t.Context(), other.Join("a"), "k")
			if err != nil {
				t.Fatal(err)
			}
			c.Observe("k").Begin(l)()
			_ = l.Release(t.Context())
		},
		[]string{`observer of "k": the lease of "k" with token `, `was not acquired through a miwtest.Node of this cluster`},
	},
}

func forgotten() { select {} }

// TestFailures checks the messages that a user sees when a test fails.
func TestFailures(t *testing.T) {
	for _, f := range failures {
		t.Run(f.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "TestFailing")
			cmd.Env = append(os.Environ(), "MIWTEST_FAILING="+f.name)
			out, err := cmd.CombinedOutput()
			if err == nil {
				t.Error("the test passed")
			}
			for _, w := range f.want {
				if !strings.Contains(string(out), w) {
					t.Errorf("%q is not printed", w)
				}
			}
			if t.Failed() {
				t.Log(string(out))
			}
		})
	}
}

// TestFailing runs one of the failures in the child process.
func TestFailing(t *testing.T) {
	for _, f := range failures {
		if f.name == os.Getenv("MIWTEST_FAILING") {
			miwtest.Run(t, f.test)
		}
	}
}
