package loadtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/miwtest"
	"github.com/miwnode/miwnode/node"
)

func withHolds(c *miwtest.Config) { c.CrashHolds = true }

// incident is a service in which one workload may kill its process. A supervisor restarts it.
type incident struct {
	*miwtest.Cluster
	culprit string        // a lease key, or ""
	fuse    time.Duration // from the start of its run to the death
	stalls  bool          // it hangs instead, and the process exits by itself
	panics  bool          // it leaves a traceback
	guarded bool          // a guard reports each death at once, as under systemd
	// downtime returns how long a node is down after its nth death. If it is nil, that is 2 to 3 s.
	downtime func(n int) time.Duration
	armed    atomic.Bool
	deaths   atomic.Int64
	restart  sync.WaitGroup

	mu     sync.Mutex // orders kill and the end of the test
	killed []int      // the node of each death
	losses []int      // the positions in killed of the deaths that left no majority of the voters running
	alone  []int      // those of the deaths of the group's only member, which clear no suspect
}

func (in *incident) deploy(t *testing.T, workloads, singletons int) {
	run := func(n *miwtest.Node) func(ctx context.Context, l *miwnode.Lease) error {
		return func(ctx context.Context, l *miwnode.Lease) error {
			if l.Key() != in.culprit {
				l.Sleep(ctx, 24*time.Hour)
				return nil
			}
			for !in.armed.Load() && l.Sleep(ctx, time.Second) {
			}
			switch {
			case !l.Sleep(ctx, in.fuse):
			case in.stalls:
				in.deaths.Add(1)
				time.Sleep(30 * time.Second)
			case in.Node(n.Index()) == n:
				in.kill(n.Index())
			}
			return nil
		}
	}
	in.Deploy(func(ctx context.Context, n *miwtest.Node) error {
		app, work := n.App(), run(n)
		app.Group("g", miwnode.Shards(workloads), func(ctx context.Context, _ string, l *miwnode.Lease) error { return work(ctx, l) },
			func(c *miwnode.GroupConfig) { c.StallTimeout = 5 * time.Second })
		for i := range singletons {
			app.Singleton(fmt.Sprint("single", i), work)
		}
		return app.Run(ctx)
	})
	time.Sleep(10 * time.Second)
	in.armed.Store(true)
	t.Cleanup(func() {
		in.mu.Lock()
		in.armed.Store(false)
		in.mu.Unlock()
		in.restart.Wait()
	})
}

// kill crashes a node, and starts it again after its downtime.
func (in *incident) kill(i int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.armed.Load() || !in.Running(i) {
		return
	}
	n, members := in.deaths.Add(1), in.Node(i).Members()
	session, live := in.Node(i).View().NodeSession(in.Node(i).ID())
	if in.panics {
		traceback := fmt.Sprintf("panic: bad row\n\ngoroutine 7 [running] {miw_key: %s}:\n", in.culprit)
		_ = os.WriteFile(filepath.Join(in.Node(i).DataDir(), "crash.txt"), []byte(traceback), 0o600)
	}
	if g, ok := in.Node(i).View().Group("g"); ok && g.MemberCount() == 1 {
		in.alone = append(in.alone, len(in.killed))
	}
	in.Crash(i)
	if !in.majorityRuns(members) {
		in.losses = append(in.losses, len(in.killed))
	}
	in.killed = append(in.killed, i)
	if in.guarded && live {
		in.restart.Go(func() { in.report(session) })
	}
	downtime := 2 * time.Second
	if in.downtime != nil {
		downtime = in.downtime(len(slices.DeleteFunc(slices.Clone(in.killed), func(other int) bool { return other != i })))
	}
	in.restart.Go(func() {
		time.Sleep(downtime + time.Duration(n*377%1000)*time.Millisecond)
		in.Start(i)
	})
}

func (in *incident) majorityRuns(members []node.Member) bool {
	voters, running := slices.DeleteFunc(members, func(m node.Member) bool { return !m.Voter }), 0
	for i := range in.Len() {
		if in.Running(i) && slices.ContainsFunc(voters, func(m node.Member) bool { return m.NodeID == in.Node(i).ID() }) {
			running++
		}
	}
	return running > len(voters)/2
}

// report closes the session of a dead process through a node that runs. Without a quorum, it gives up.
func (in *incident) report(dead *fsm.Session) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	for i := range in.Len() {
		if in.Running(i) && in.Node(i).CloseCrashed(ctx, dead.ID, dead.NodeID, dead.Boot) == nil {
			return
		}
	}
}

// view returns the newest replica.
func (in *incident) view() (v *fsm.View) {
	for i := range in.Len() {
		if other := in.Node(i).View(); v == nil || other.Revision() > v.Revision() {
			v = other
		}
	}
	return v
}

// holds returns the key of each hold so far.
func (in *incident) holds() (keys []string) {
	events, _ := in.view().Events(fsm.EventID{})
	for e := range events {
		if e.Type == fsm.EventWorkloadPaused {
			keys = append(keys, e.Key)
		}
	}
	return keys
}

// awaitHolds waits for the nth hold.
func (in *incident) awaitHolds(t *testing.T, n int) {
	t.Helper()
	for end := in.Elapsed() + time.Hour; len(in.holds()) < n; time.Sleep(500 * time.Millisecond) {
		if in.Elapsed() > end || in.deaths.Load() > 30 {
			t.Fatalf("%d holds after %d deaths", len(in.holds()), in.deaths.Load())
		}
	}
}

func TestHold_FindsTheCulprit(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		nodes, singletons int
		fuse              time.Duration
		stalls            bool
		deaths            int64
	}{
		{3, 0, 0, false, 10},
		{3, 0, 5 * time.Second, false, 10},
		{3, 0, time.Minute, false, 10},
		{3, 6, 5 * time.Second, false, 10},
		{6, 0, time.Second, false, 10},
		{3, 0, 10 * time.Second, true, 2},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			eachSeed(t, c.nodes, func(t *testing.T, cluster *miwtest.Cluster, rng *rand.Rand) {
				in := &incident{Cluster: cluster, culprit: fmt.Sprint("g/", rng.IntN(200)), fuse: c.fuse, stalls: c.stalls}
				if c.stalls {
					cluster.Expect(miwtest.Stuck)
				}
				in.deploy(t, 200, c.singletons)
				began := in.Elapsed()
				in.awaitHolds(t, 1)
				first, took := in.deaths.Load(), in.Elapsed()-began
				time.Sleep(30 * time.Second)
				in.wantNamedAlone(t)
				if !testing.Short() {
					time.Sleep(time.Hour - (in.Elapsed() - began))
				}
				t.Logf("held after %d deaths and %v; %d deaths and %d holds in %v", first, took, in.deaths.Load(), len(in.holds()), in.Elapsed()-began)
				if first > c.deaths || in.deaths.Load() > 16 || !slices.Equal(slices.Compact(in.holds()), []string{in.culprit}) {
					t.Errorf("held %v; want %s within %d deaths, and 16 in an hour", in.holds(), in.culprit, c.deaths)
				}
			}, withHolds)
		})
	}
}

// wantNamedAlone checks that all other workloads run, and that every node lists only the culprit.
func (in *incident) wantNamedAlone(t *testing.T) {
	t.Helper()
	running := 0
	for i := range in.Len() {
		running += len(slices.DeleteFunc(in.Keys(i), func(key string) bool { return !strings.HasPrefix(key, "g/") }))
		if items := in.Node(i).Attention().Items; len(items) != 1 || items[0].Key != in.culprit || items[0].Kind != "held" {
			t.Errorf("node %d lists %+v", i, items)
		}
	}
	e, err := coord.Why(in.view(), "g", strings.TrimPrefix(in.culprit, "g/"), nil)
	if err != nil || !strings.HasPrefix(e.Because[0], "it is held back until") || running != 199 {
		t.Errorf("%d workloads run, and why says %+v, %v", running, e, err)
	}
}

func TestHold_EndsOnTimeOrByResume(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, _ *rand.Rand) {
		in := &incident{Cluster: c, culprit: "g/0", fuse: 10 * time.Second}
		in.deploy(t, 1, 0)
		in.awaitHolds(t, 2)
		time.Sleep(3 * time.Minute)
		c.StepDown() // a new leader starts its timers anew
		time.Sleep(59 * time.Second)
		if c.Owner("g/0") >= 0 {
			t.Error("the second hold has ended within 4 minutes")
		}
		c.Until(3*time.Second, "the second hold ends", func() bool { return c.Owner("g/0") >= 0 })
		in.awaitHolds(t, 3)
		in.armed.Store(false)
		time.Sleep(10 * time.Second)
		if _, err := c.Node(0).Submit(t.Context(), &fsm.SetPause{Group: "g", Workload: "0", By: "ann"}); err != nil {
			t.Fatal(err)
		}
		c.Until(time.Second, "resume ends the third hold", func() bool { return c.Owner("g/0") >= 0 })
		time.Sleep(5 * time.Second)
		if items := c.Node(c.Leader()).Attention().Items; len(items) > 0 {
			t.Errorf("it runs again, but is listed: %+v", items)
		}
	}, withHolds)
}

func TestHold_SparesTheInnocent(t *testing.T) {
	t.Parallel()
	pause := func(rng *rand.Rand) { time.Sleep(time.Duration(5+rng.IntN(30)) * time.Second) }
	for name, fault := range map[string]func(in *incident, rng *rand.Rand){
		"one crash": func(in *incident, rng *rand.Rand) { in.kill(rng.IntN(3)) },
		"a faulty node": func(in *incident, rng *rand.Rand) {
			for i := range slices.Values(slices.Repeat([]int{rng.IntN(3)}, 15)) {
				in.kill(i)
				pause(rng)
			}
		},
		"all at once": func(in *incident, rng *rand.Rand) {
			for range 4 {
				for i := range 3 {
					in.kill(i)
				}
				pause(rng)
			}
		},
		"all in turn": func(in *incident, rng *rand.Rand) {
			for _, i := range slices.Repeat(rng.Perm(3), 3) {
				in.kill(i)
				pause(rng)
			}
		},
	} {
		for _, workloads := range []int{1, 3, 200} {
			t.Run(fmt.Sprint(name, "/", workloads), func(t *testing.T) {
				t.Parallel()
				eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, rng *rand.Rand) {
					in := &incident{Cluster: c}
					in.deploy(t, workloads, 0)
					fault(in, rng)
					time.Sleep(20 * time.Second)
					f := &fleet{Cluster: c, t: t, size: workloads}
					f.awaitAll()
					if counts := f.counts(); len(in.holds()) > 0 || slices.Max(counts)-slices.Min(counts) > 1 {
						t.Errorf("held %v; the replicas have %v", in.holds(), counts)
					}
				}, withHolds)
			})
		}
	}
}

func TestHold_IsOffInTestsByDefault(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(t *testing.T, c *miwtest.Cluster, _ *rand.Rand) {
		in := &incident{Cluster: c, culprit: "g/0", fuse: 5 * time.Second}
		in.deploy(t, 1, 0)
		time.Sleep(time.Minute)
		if in.deaths.Load() < 5 || len(in.holds()) > 0 {
			t.Errorf("%d deaths, and the holds %v", in.deaths.Load(), in.holds())
		}
	})
}
