package overlap_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// observations collects what the detectors of a fake cluster find.
type observations struct {
	overlaps atomic.Int64
	mu       sync.Mutex
	gaps     []time.Duration
}

// option gives the nodes clocks of different rates and offsets, and counts.
func (s *observations) option() fakecluster.Option {
	return func(i int, cfg *protocol.Config) {
		cfg.Clock = clock.NewFake([]float64{1, 0.975, 1.025}[i%3], time.Duration(i*i)*17*time.Hour)
		cfg.Observe = protocol.Observer{
			Overlapped: func() { s.overlaps.Add(1) },
			Gap: func(d time.Duration) {
				s.mu.Lock()
				s.gaps = append(s.gaps, d)
				s.mu.Unlock()
			},
		}
	}
}

// take waits for the lease on key and starts a run. stop finishes the run and releases the
// lease after rest.
func take(n *fakecluster.Node, key string) (stop func(rest time.Duration), token uint64) {
	n.Cluster.T.Helper()
	run, stop := takeRun(n, key)
	return stop, run.Token
}

// takeRun is like take, but returns the run.
func takeRun(n *fakecluster.Node, key string) (run *lease.Run, stop func(rest time.Duration)) {
	n.Cluster.T.Helper()
	var token uint64
	id := n.OpenSession()
	holder := fmt.Sprintf("%s of %s", key, n.ID)
	drop := n.Service.Holder.Runs.Claim(key, holder)
	n.Must(&fsm.Acquire{Key: key, SessionId: id, Holder: holder, Wait: true})
	for {
		l, ok := n.Machine.View().Lease(key)
		if ok && l.SessionID == id && l.Holder == holder {
			token = l.Token
			break
		}
		time.Sleep(time.Millisecond)
	}
	run = work(n, key, token)
	return run, func(rest time.Duration) {
		run.Finished()
		time.Sleep(rest)
		n.Must(&fsm.Release{Key: key, Token: token, SessionId: id})
		run.Returned()
		drop()
	}
}

func work(n *fakecluster.Node, key string, token uint64) *lease.Run {
	n.Cluster.T.Helper()
	run, err := n.Begin(n.Cluster.T.Context(), key, token)
	if err != nil {
		n.Cluster.T.Fatal(err)
	}
	run.Started()
	return run
}

func overlapsIn(v *fsm.View) (n int) {
	events, _ := v.Events(fsm.EventID{})
	for e := range events {
		if e.Type == fsm.EventLeaseOverlap {
			n++
		}
	}
	return n
}

// Keys rotate among three nodes whose clocks differ by hours and by 5% in rate. No overlap is
// found, and every gap is measured correctly.
func TestDetector_HandoverGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		c.Mu.Lock()
		c.Delay = 2 * time.Millisecond
		c.Mu.Unlock()
		const keys, rounds, rest = 10, 20, 30 * time.Millisecond
		for _, n := range c.Nodes {
			n.OpenSession()
		}
		var all sync.WaitGroup
		for _, n := range c.Nodes {
			for k := range keys {
				all.Go(func() {
					for range rounds {
						stop, _ := take(n, fmt.Sprint("k", k))
						time.Sleep(300 * time.Millisecond)
						stop(rest)
					}
				})
			}
		}
		all.Wait()
		time.Sleep(10 * time.Second)
		if n := observed.overlaps.Load(); n != 0 {
			t.Errorf("%d overlaps where there is none", n)
		}
		observed.mu.Lock()
		defer observed.mu.Unlock()
		if got, want := len(observed.gaps), keys*(3*rounds-1); got != want {
			t.Errorf("%d gaps, want %d", got, want)
		}
		for _, d := range observed.gaps {
			// A gap is rest, plus the release, plus at most one poll by the waiter.
			if d < rest-5*time.Millisecond || d > rest+20*time.Millisecond {
				t.Errorf("a gap of %v, truly 30ms to 40ms", d)
			}
		}
		detector := c.Nodes[0].Service.Detector
		uncertainty, ok := detector.Uncertainty()
		if !ok || uncertainty > 10*time.Millisecond {
			t.Errorf("uncertain by %v (%t), want at most 10ms", uncertainty, ok)
		}
		// Nothing runs any more: nothing is reported, and nothing is kept.
		time.Sleep(2 * time.Minute)
		stop, _ := take(c.Nodes[1], "last")
		time.Sleep(time.Minute)
		stop(0)
		if keys, runs, finished := detector.Sizes(); keys > 1 || runs > 1 || finished > 0 {
			t.Errorf("kept: %d keys, %d runs, %d that are over", keys, runs, finished)
		}
	})
}

// Time during which no one waited for the key is not a gap.
func TestDetector_NoGapWithoutWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		for _, n := range c.Nodes {
			stop, _ := take(n, "k")
			time.Sleep(time.Second)
			stop(0)
			time.Sleep(5 * time.Second)
		}
		if len(observed.gaps) != 0 || observed.overlaps.Load() != 0 {
			t.Errorf("gaps %v, %d overlaps, want none", observed.gaps, observed.overlaps.Load())
		}
	})
}

// Work that runs twice is found, once, within three renewals,
// and recorded; under a new leader, too.
func TestDetector_DoubleRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		c.Nodes[1].OpenSession()
		stop, token := take(c.Nodes[1], "k")
		c.Nodes[2].Service.Reporter.Started(1, "k", token)
		if took, ok := fakecluster.Eventually(10*time.Second, func() bool { return observed.overlaps.Load() > 0 }); !ok || took > 3*fakecluster.Timing.RenewInterval {
			t.Errorf("found after %v (%t), want within %v", took, ok, 3*fakecluster.Timing.RenewInterval)
		}
		time.Sleep(10 * time.Second)
		for _, n := range c.Nodes {
			if got := overlapsIn(n.Machine.View()); got != 1 {
				t.Errorf("%s has %d overlaps in its replica, want 1", n.ID, got)
			}
		}
		events, _ := c.Nodes[0].Machine.View().Events(fsm.EventID{})
		for e := range events {
			if e.Type == fsm.EventLeaseOverlap && (e.Key != "k" || e.Token != token) {
				t.Errorf("recorded %+v, want key k and token %d", e, token)
			}
		}
		// The runs are reported again to the next leader.
		c.Elect(1)
		if _, ok := fakecluster.Eventually(10*time.Second, func() bool { return observed.overlaps.Load() == 2 }); !ok {
			t.Errorf("%d overlaps after a new leader, want 2", observed.overlaps.Load())
		}
		stop(0)
		c.Nodes[2].Service.Reporter.Finished(1)
		time.Sleep(time.Minute)
		if n := observed.overlaps.Load(); n != 2 {
			t.Errorf("%d overlaps in the end, want 2", n)
		}
	})
}

// Work that continues after losing its lease overlaps with its successor. The overlap is found
// once its node is reachable again.
func TestDetector_WorkOutlivesItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		a, b := c.Nodes[1], c.Nodes[2]
		_, token := take(a, "k")
		time.Sleep(3 * time.Second)
		c.Isolate(a)
		begun := make(chan struct{})
		go func() {
			_, next := take(b, "k")
			if next <= token {
				t.Errorf("token %d after %d", next, token)
			}
			close(begun)
		}()
		<-begun
		time.Sleep(5 * time.Second)
		if n := observed.overlaps.Load(); n != 0 {
			t.Errorf("%d overlaps before anybody can know", n)
		}
		c.Heal(a)
		if took, ok := fakecluster.Eventually(10*time.Second, func() bool { return observed.overlaps.Load() > 0 }); !ok {
			t.Errorf("not found within %v of being heard again", took)
		}
		time.Sleep(10 * time.Second)
		if n := observed.overlaps.Load(); n != 1 {
			t.Errorf("%d overlaps, want 1", n)
		}
	})
}

// The first run is reported after the leader's suspend and the second before it, so on the
// leader's clock the first seems to lie within the second.
func TestDetector_LeaderSuspendIsNoOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		a, b := c.Nodes[1], c.Nodes[2]
		c.Isolate(a)
		first := work(a, "k", 1)
		time.Sleep(3 * time.Second)
		first.Finished()
		time.Sleep(time.Second)
		work(b, "k", 2)
		time.Sleep(10 * time.Second)
		c.Nodes[0].Clock.Suspend(5 * time.Second)
		c.Isolate(b) // its next round trip would give the jump away
		c.Heal(a)
		time.Sleep(20 * time.Second)
		if n := observed.overlaps.Load(); n != 0 {
			t.Errorf("%d overlaps, want none", n)
		}
	})
}

// After the leader's suspend, nodes report their current runs again.
func TestDetector_RunsResentAfterLeaderSuspend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		work(c.Nodes[1], "k", 1)
		time.Sleep(10 * time.Second)
		c.Nodes[0].Clock.Suspend(2 * time.Second)
		time.Sleep(10 * time.Second)
		work(c.Nodes[2], "k", 2)
		time.Sleep(20 * time.Second)
		if n := observed.overlaps.Load(); n != 1 {
			t.Errorf("%d overlaps, want 1", n)
		}
	})
}

// A paused process does not know when its work stopped, and a clock jump invalidates earlier
// instants. Neither causes a false overlap.
func TestDetector_PauseIsNoOverlap(t *testing.T) {
	for name, harm := range map[string]func(c *fakecluster.Cluster, n *fakecluster.Node){
		"stopped": func(c *fakecluster.Cluster, n *fakecluster.Node) {
			n.Clock.Freeze()
			c.Isolate(n)
			time.Sleep(20 * time.Second)
			n.Clock.Thaw()
			c.Heal(n)
		},
		"cut off, and the clock jumps": func(c *fakecluster.Cluster, n *fakecluster.Node) {
			c.Isolate(n)
			time.Sleep(20 * time.Second)
			n.Clock.Suspend(time.Hour)
			c.Heal(n)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var observed observations
				c := fakecluster.New(t, 3, observed.option())
				a, b := c.Nodes[1], c.Nodes[2]
				run, _ := takeRun(a, "k")
				token := run.Token
				time.Sleep(3 * time.Second)
				go take(b, "k")
				harm(c, a)
				time.Sleep(10 * time.Millisecond)
				// PausedFor reports the pause on the node's own clock, to within a second, for
				// a while.
				want := 20 * time.Second
				if name != "stopped" {
					want = time.Hour
				}
				if got := a.Service.Reporter.PausedFor(); (got - want).Abs() > time.Second {
					t.Errorf("paused for %v, want %v", got, want)
				}
				run.Finished()
				run.Returned()
				time.Sleep(20 * time.Second)
				if got := a.Service.Reporter.PausedFor(); got != 0 {
					t.Errorf("paused for %v long after the pause, want 0", got)
				}
				if l := fakecluster.MustLease(t, b, "k"); l.Token <= token {
					t.Fatal("not passed on: the test shows nothing")
				}
				if n := observed.overlaps.Load(); n != 0 {
					t.Errorf("%d overlaps", n)
				}
				// Runs that start now are tracked again.
				stop, _ := take(a, "other")
				time.Sleep(10 * time.Second)
				stop(0)
				if c.Nodes[0].Service.Detector.RunsOfKey("other") != 1 {
					t.Error("a run after the hold-up is not observed")
				}
			})
		})
	}
}

// A run that returns without Finished is tracked no further.
func TestDetector_ReturnedWithoutFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		a, b := c.Nodes[1], c.Nodes[2]
		id := a.OpenSession()
		run, _ := takeRun(a, "k")
		token := run.Token
		got := make(chan func(time.Duration))
		go func() { stop, _ := take(b, "k"); got <- stop }()
		time.Sleep(3 * time.Second)
		a.Must(&fsm.Release{Key: "k", Token: token, SessionId: id})
		stop := <-got
		time.Sleep(5 * time.Second)
		stop(0)
		run.Returned()
		if n := observed.overlaps.Load(); n != 1 { // a reported that it was still running
			t.Errorf("%d overlaps, want 1", n)
		}
		if len(observed.gaps) != 0 {
			t.Errorf("gaps %v after a run whose end is not known", observed.gaps)
		}
	})
}

// While nothing changes, only keep-alives are sent. While nothing runs, they carry no report.
func TestDetector_CostsNothingWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observed observations
		c := fakecluster.New(t, 3, observed.option())
		var alone atomic.Int64
		c.Mu.Lock()
		c.Before = func(_ *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodReportRuns {
				alone.Add(1)
			}
			return nil
		}
		c.Mu.Unlock()
		n := c.Nodes[1]
		stop, _ := take(n, "k")
		time.Sleep(10 * time.Second)
		if got := alone.Load(); got > 2 {
			t.Errorf("%d reports by themselves for the start of one run", got)
		}
		alone.Store(0)
		time.Sleep(10 * time.Minute)
		if got := alone.Load(); got != 0 {
			t.Errorf("%d reports while nothing changed", got)
		}
		stop(0)
		time.Sleep(time.Minute)
		seq := func() uint64 {
			seq, watching := n.Service.Reporter.State()
			if watching {
				t.Error("the clock is watched while nothing runs")
			}
			return seq
		}
		before := seq()
		time.Sleep(10 * time.Minute)
		if after := seq(); after != before {
			t.Errorf("still reporting: %d to %d", before, after)
		}
	})
}

// A pause withdraws the report of a run, but the next pause during that run is still detected.
func TestReporter_DetectsSecondPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fakecluster.New(t, 3).Nodes[1]
		take(n, "k")
		for _, pause := range []time.Duration{time.Second, 20 * time.Second} {
			time.Sleep(time.Minute)
			n.Clock.Freeze()
			time.Sleep(pause)
			n.Clock.Thaw()
			if got := n.Service.Reporter.PausedFor(); got < pause {
				t.Errorf("paused for %v, want at least %v", got, pause)
			}
		}
	})
}
