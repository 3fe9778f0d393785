package node_test

import (
	"log/slog"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/internal/testing/leakcheck"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The test binary also acts as the programs that some tests run, and as their guards and
// commands.
func TestMain(m *testing.M) {
	roles(os.Args)
	testenv.Setup()
	debug.SetGCPercent(400) // simulated clusters allocate much and keep little
	leakcheck.Main(removingDefects{m})
}

// removingDefects runs the tests, and then removes the binary with the planted bugs.
type removingDefects struct{ *testing.M }

func (m removingDefects) Run() int {
	defer defect.Cleanup()
	return m.M.Run()
}

// delegated is defect.Delegate, which compiles these tests again and is therefore skipped with -short.
func delegated(t *testing.T, bug string) bool {
	t.Helper()
	if testing.Short() {
		t.Skip("builds the tests with the planted bugs")
	}
	return defect.Delegate(t, bug)
}

// Three new nodes promptly bootstrap a cluster, elect a leader and grant a lease to each node
// in turn.
func TestNode_FirstLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
		c.WaitReady()
		ready := time.Since(start)
		ctx := c.Context(5 * time.Second)
		for i := range 3 {
			session, err := c.Node(i).Session(ctx)
			if err != nil {
				t.Fatal(err)
			}
			r, err := c.Node(i).Submit(ctx, &fsm.Acquire{Key: "k", SessionId: session, Holder: "h"})
			if err != nil || fsm.ResultErr(r) != nil {
				t.Fatalf("acquire on node %d: %v %v", i, err, r)
			}
			if i == 0 {
				t.Logf("ready after %v, first lease after %v", ready, time.Since(start))
				if d := time.Since(start); d > 1500*time.Millisecond {
					t.Errorf("first lease after %v, want at most 1.5s", d)
				}
			}
			r, err = c.Node(i).Submit(ctx, &fsm.Release{Key: "k", SessionId: session, Token: r.Token})
			if err != nil || fsm.ResultErr(r) != nil {
				t.Fatalf("release on node %d: %v %v", i, err, r)
			}
		}
		c.Converge()
	})
}

// Startup messages are accurate when they are logged: the node listens before it belongs to a
// cluster, and is ready after that. It looks for others only if it expects any.
func TestNode_LogsStartupProgress(t *testing.T) {
	t.Parallel()
	const alone = "node is listening and runs alone, as a cluster of one"
	for nodes, want := range map[int]struct{ first, again string }{
		1: {alone, alone},
		2: {"node is listening and looking for a cluster to join or bootstrap", "node is listening and looking for the other members of its cluster"},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := &logBuffer{}
			c := nodetest.New(t, nodetest.Config{Nodes: nodes, Seed: 3, Log: slog.New(slog.NewTextHandler(log, nil))})
			c.WaitReady()
			founder := 0 // the node with the lowest ID
			if c.Node(nodes-1).ID() < c.Node(0).ID() {
				founder = nodes - 1
			}
			c.Restart(founder)
			c.WaitReady()
			synctest.Wait() // for the log
			var said []string
			for _, line := range log.with("node=" + c.Node(founder).ID()) {
				if msg := startupMessage.FindString(line); msg != "" {
					said = append(said, msg)
				}
			}
			if want := []string{want.first, "cluster bootstrapped", "node is ready", want.again, "node is ready"}; !slices.Equal(said, want) {
				t.Errorf("%d nodes: logged %q, want %q", nodes, said, want)
			}
		})
	}
}

var startupMessage = regexp.MustCompile(`node is listening[^"]*|cluster bootstrapped|node is ready`)
