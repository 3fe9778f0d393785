package node_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/soak"
	"github.com/miwnode/miwnode/internal/testing/sweep"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
)

// warningLog returns a logger that keeps only warnings and errors.
func warningLog() (*logBuffer, *slog.Logger) {
	book := &logBuffer{}
	return book, slog.New(slog.NewTextHandler(book, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func TestLog_HealthyLifecycleIsQuiet(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	var cases sweep.Cases
	defer cases.Finish()
	sizes, seeds := []int{1, 3, 5}, uint64(2)
	if soak.Enabled() {
		sizes, seeds = []int{1, 3, 5, 7, 9}, 12
	}
	for _, size := range sizes {
		for _, ephemeral := range []bool{false, true} {
			for seed := range seeds {
				cases.Add([]any{size, ephemeral}, func() {
					t.Run(fmt.Sprintf("nodes=%d/ephemeral=%t/seed=%d", size, ephemeral, seed), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) { runQuietLifecycle(t, size, ephemeral, seed) })
					})
				})
			}
		}
	}
}

// runQuietLifecycle starts, deploys and scales a cluster. Odd seeds pause between the steps.
func runQuietLifecycle(t *testing.T, size int, ephemeral bool, seed uint64) {
	book, log := warningLog()
	random := rand.New(rand.NewPCG(seed, uint64(size)))
	c := nodetest.New(t, nodetest.Config{Nodes: size, Seed: seed, Idle: true, Log: log, Edit: func(_ int, cfg *node.Config) { cfg.Ephemeral = ephemeral }})
	c.Net.SetDefault(time.Duration(1+random.IntN(5))*time.Millisecond, 2*time.Millisecond, 0)
	pause := func() { time.Sleep(time.Duration(seed%2) * time.Duration(random.IntN(8000)) * time.Millisecond) }
	wantQuiet := func(step string) {
		t.Helper()
		c.WaitReady()
		time.Sleep(3 * time.Second)
		if lines := book.with(""); len(lines) > 0 {
			t.Fatalf("%s:\n%s", step, strings.Join(lines, ""))
		}
	}
	stop := func(i int) {
		must(t, c.Stop(i))
		if random.IntN(2) == 0 {
			c.Isolate(i) // the address of a removed container drops packets
		}
		pause()
	}

	running := random.Perm(size)
	for _, i := range running {
		c.Start(i)
		pause()
	}
	wantQuiet("first start")

	for _, i := range running {
		stop(i)
		if c.Rejoin(i); random.IntN(2) == 0 {
			c.Move(i)
		}
		c.Start(i)
		c.WaitReady(i)
	}
	wantQuiet("restart in place")

	retire := func(i int) {
		if !ephemeral && size == 1 { // below three voters, a node that only stops keeps its vote
			must(t, c.Node(i).Leave(c.Context(time.Minute)))
		}
		stop(i)
	}
	for at, old := range running {
		running[at] = c.Add()
		c.WaitReady(running[at])
		retire(old)
	}
	wantQuiet("replacement")

	added := []int{c.Add(), c.Add()}
	wantQuiet("scale-up")

	for _, i := range slices.Backward(added) {
		retire(i)
	}
	wantQuiet("scale-down")
}

// The first transfer leaves a pooled connection to the successor, which its restart closes.
func TestLog_TransferToRestartedVoter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		book, log := warningLog()
		c := nodetest.New(t, nodetest.Config{Nodes: 2, Log: log})
		c.WaitReady()
		successor := c.Add()
		c.WaitReady()
		leader := c.WaitLeader()
		for range 2 {
			time.Sleep(time.Second)
			must(t, c.Node(leader).StepDown(c.Context(time.Minute), c.Node(successor).ID()))
			time.Sleep(time.Second)
			must(t, c.Node(successor).StepDown(c.Context(time.Minute), c.Node(leader).ID()))
			time.Sleep(time.Second)
			must(t, c.Stop(successor))
			c.Start(successor)
			c.WaitReady()
		}
		if lines := book.with(""); len(lines) > 0 {
			t.Errorf("%q", lines)
		}
	})
}

func TestLog_UnavailableVoter(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	stop := func(c *nodetest.Cluster, i int) { _ = c.Stop(i) }
	for _, tt := range []struct {
		name          string
		afterLeader   int
		fault, repair func(*nodetest.Cluster, int)
		quiet         time.Duration
		want          string
	}{
		{"crashed follower", 1, (*nodetest.Cluster).Crash, (*nodetest.Cluster).Start, time.Second, "a voter is unavailable"},
		{"crashed leader", 0, (*nodetest.Cluster).Crash, (*nodetest.Cluster).Start, time.Second, "a voter is unavailable"},
		{"isolated follower", 1, (*nodetest.Cluster).Isolate, (*nodetest.Cluster).Rejoin, time.Second, "a voter is unavailable"},
		{"stopped for good", 1, stop, (*nodetest.Cluster).Start, 295 * time.Second, "a stopped voter has not come back"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				book, log := warningLog()
				c := nodetest.New(t, nodetest.Config{Log: log})
				c.WaitReady()
				time.Sleep(2 * time.Second)
				victim := (c.WaitLeader() + tt.afterLeader) % 3
				subject := fmt.Sprintf("member=%s addr=%s", c.Node(victim).ID(), c.Node(victim).Addr())
				wantAfter := func(wait time.Duration, count int) {
					t.Helper()
					time.Sleep(wait)
					if lines := book.with(subject); len(lines) != count || len(book.with(tt.want)) != count {
						t.Fatalf("want %d warnings %q with %s, got %q", count, tt.want, subject, book.with(""))
					}
				}
				tt.fault(c, victim)
				wantAfter(tt.quiet, 0)
				wantAfter(10*time.Second, 1)
				wantAfter(time.Minute, 2)
				tt.repair(c, victim)
				wantAfter(time.Minute, 2)
			})
		})
	}
}

// A wait that is normal at a start becomes a warning if it lasts.
func TestLog_LongWaitAtStart(t *testing.T) {
	t.Parallel()
	for want, tt := range map[string]struct {
		edit  func(int, *node.Config)
		quiet time.Duration
	}{
		"1 of 3 expected nodes seen":  {func(_ int, cfg *node.Config) { cfg.BootstrapExpect = 3 }, 55 * time.Second},
		"advertise=late.example:7400": {func(_ int, cfg *node.Config) { cfg.Advertise = "late.example:7400" }, 40 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			book, log := warningLog()
			c := nodetest.New(t, nodetest.Config{Nodes: 1, Log: log, Edit: tt.edit, Unchecked: true})
			defer func() { must(t, c.Stop(0)) }()
			if time.Sleep(tt.quiet); len(book.with("")) > 0 {
				t.Errorf("within %v: %q", tt.quiet, book.with(""))
			}
			if time.Sleep(30 * time.Second); len(book.with(want)) == 0 {
				t.Errorf("no warning has %q: %q", want, book.with(""))
			}
		})
	}
}
