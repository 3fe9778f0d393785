package ownertest

import (
	"context"
	"flag"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/delay"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/miwtest"
)

var (
	seedsFlag = flag.Int("seeds", 0, "number of seeds to run")
	fromFlag  = flag.Int64("from", 1, "first seed")
)

func TestMain(m *testing.M) {
	defer replay.Cleanup()
	m.Run()
}

// faultsFor is how long a seed keeps starting faults.
const faultsFor = 25 * time.Second

// sim is one seed. It uses the global random numbers, which exact mode seeds.
type sim struct {
	t       *testing.T
	c       *miwtest.Cluster
	cfg     config
	history *history
	runs    replay.Totals // by kind of work
}

// TestSimOwners runs Apps and Go clients under graceful restarts, drains and changes of leader.
func TestSimOwners(t *testing.T) {
	if *seedsFlag == 0 && !replay.Exact() {
		t.Skip("runs with -seeds; see make delays")
	}
	var totals replay.Totals
	t.Cleanup(func() { t.Log("totals:", &totals) })
	replay.Run(t, *fromFlag, *seedsFlag, func(t *testing.T, seed int64) any {
		s := &sim{cfg: drawConfig(), history: newHistory()}
		t.Logf("%+v", s.cfg)
		// A failed bubble ends the goroutine of its test, which would lose the history.
		t.Run("cluster", func(t *testing.T) {
			miwtest.Run(t, s.run, func(c *miwtest.Config) { c.Seed = uint64(seed) })
		})
		if faults := s.history.faults; len(faults) > 0 {
			t.Errorf("%d violations, beginning with:\n%s", len(faults), strings.Join(faults[:min(len(faults), 10)], "\n"))
		}
		totals.AddAll(s.runs.Counts())
		totals.Add("ended grants", len(s.history.ended))
		return s.history.runs
	}, &totals)
}

func (s *sim) run(t *testing.T, c *miwtest.Cluster) {
	s.t, s.c = t, c
	c.Net().SetDefault(s.cfg.Latency, s.cfg.Latency/4, 0)
	c.Deploy(s.follow)
	c.Deploy(s.runApp)
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	defer delay.Stop()
	for _, name := range []string{"client1", "client2"} {
		clients.Go(func() { s.runClient(ctx, name) })
	}
	for began := time.Now(); time.Since(began) < faultsFor || !s.didEnough(); {
		if time.Since(began) > 10*faultsFor {
			t.Fatalf("too little activity: want %v runs, %d keys and %d ended grants, got:%v", s.cfg.minRuns(), s.cfg.Keys, minEnded, &s.runs)
		}
		time.Sleep(rand.N(6 * time.Second))
		s.injectFault()
	}
}

// minEnded is the number of grants that must end in a seed.
const minEnded = 50

// didEnough reports whether every kind of work has run, on enough keys, and the history has seen grants end.
func (s *sim) didEnough() bool {
	runs := s.runs.Counts()
	for kind, least := range s.cfg.minRuns() {
		if runs[kind] < least {
			return false
		}
	}
	s.history.mu.Lock()
	defer s.history.mu.Unlock()
	return len(s.history.open) >= s.cfg.Keys && len(s.history.ended) >= minEnded
}

// injectFault injects one fault and undoes it. All make a holder give up valid grants, or delay that.
func (s *sim) injectFault() {
	switch i := rand.N(s.c.Len()); rand.N(5) {
	case 0:
		s.logf("the leader steps down")
		s.c.StepDown()
	case 1:
		s.logf("node%d drains", i)
		s.c.Drain(i)
		time.Sleep(rand.N(4 * time.Second))
		s.logf("node%d is undrained", i)
		s.c.Undrain(i)
	default:
		s.logf("node%d stops", i)
		s.c.Stop(i)
		time.Sleep(rand.N(time.Second))
		s.logf("node%d starts", i)
		s.c.Start(i)
		s.c.WaitReady()
	}
}

// follow records the ends of grants that a node applies, including those of its own shutdown.
func (s *sim) follow(_ context.Context, n *miwtest.Node) error {
	wake, stop := n.Watch(fsm.AllTopic)
	defer stop()
	for since := fsm.AfterRevision(0); s.c.Node(n.Index()) == n; {
		v := n.View()
		if events, ok := v.Events(since); ok { // otherwise it restored a snapshot from a node that saw them
			for e := range events {
				if e.Type == fsm.EventLeaseEnded {
					s.history.end(grant{e.Key, e.Token}, e.EndReason)
				}
			}
		}
		since = fsm.AfterRevision(v.Revision())
		select {
		case <-wake:
		case <-s.t.Context().Done():
			return nil
		}
	}
	return nil
}

func (s *sim) logf(format string, args ...any) {
	s.t.Helper()
	s.t.Logf(delay.Timestamp(time.Now())+" "+format, args...)
}
