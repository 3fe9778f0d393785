package schedule

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/defect"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/node"
)

var (
	seeds     = flag.Int("seeds", 12, "number of seeds of TestSimSchedule; 2 with -short")
	firstSeed = flag.Int64("from", 1, "first seed of TestSimSchedule")
)

func TestMain(m *testing.M) {
	defer replay.Cleanup()
	defer defect.Cleanup()
	m.Run()
}

// TestSimSchedule runs schedules on real nodes under crashes, partitions, pauses, clock steps, hung
// runs, triggers, and deploys that interrupt long runs or change an expression or the retries, and checks
// them with an audit. Some of them share a limit on concurrent runs.
func TestSimSchedule(t *testing.T) {
	n := *seeds
	if testing.Short() {
		n = 2
	}
	var totals replay.Totals
	t.Cleanup(func() { t.Log("totals:", &totals) })
	replay.Run(t, *firstSeed, n, func(t *testing.T, seed int64) any {
		a := simulate(t, uint64(seed))
		for _, violation := range a.violations() {
			t.Error(violation)
		}
		counts := map[string]int{"seeds": 1}
		a.addTotals(counts)
		totals.AddAll(counts)
		return []any{counts, a.revision}
	}, &totals)
}

func TestExactReplay(t *testing.T) { replay.Compare(t, "TestSimSchedule", *firstSeed) }

func TestSim_CatchesPlantedBugs(t *testing.T) {
	if testing.Short() {
		t.Skip("searches seeds")
	}
	for bug, want := range map[string]string{"LostRunRewinds": "started twice", "SilentSkip": "unaccounted for"} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			if defect.Delegate(t, bug) {
				return
			}
			for seed := range uint64(50) {
				found := simulate(t, seed+1).violations()
				if i := slices.IndexFunc(found, func(v string) bool { return strings.Contains(v, want) }); i >= 0 {
					t.Logf("seed %d: %s", seed+1, found[i])
					return
				}
			}
			t.Error("the bug was not caught")
		})
	}
}

// simDefinitions returns the schedules of a release of the simulated service.
func simDefinitions(release int) []Definition {
	defs := []Definition{
		{Name: "latest", Expression: "@every 2s"},
		{Name: "skip", Expression: "*/3 * * * * *", Zone: "Europe/Berlin", Missed: Skip, Timeout: 2 * time.Second},
		{Name: "all", Expression: "@every 2s", Missed: RunAll, Window: 20 * time.Second, Jitter: 3 * time.Second, AtMostOnce: true},
		{Name: "retry", Expression: "@every 5s", RetryLost: 2},
		{Name: "flaky", Expression: "@every 5s", Retries: 3 * (1 - release%2), RetryDelay: 2 * time.Second},
		{Name: "flaky-lost", Expression: "@every 4s", Retries: 2, RetryLost: 1, RetryDelay: time.Second, Timeout: 4 * time.Second},
		{Name: "changing", Expression: []string{"@every 3s", "@every 4s"}[release%2], Missed: Missed(release % 2)},
	}
	for key, expression := range simEntries {
		entry := simTable
		entry.Name, entry.Expression = simTable.Name+"/"+key, expression
		defs = append(defs, entry)
	}
	slices.SortFunc(defs, func(a, b Definition) int { return strings.Compare(a.Name, b.Name) })
	return defs
}

// simTable has more entries than a cluster has nodes, so that some of them wait for a slot.
var (
	simTable   = Definition{Name: "limited", MaxConcurrent: 1, Retries: 1, RetryLost: 1, RetryDelay: time.Second}
	simEntries = map[string]string{"a": "@every 4s", "b": "@every 4s", "c": "@every 4s", "d": "@every 5s", "e": "@every 5s", "f": "@every 5s"}
)

// simulation is a cluster with a Scheduler in the process of each node.
type simulation struct {
	*nodetest.Cluster
	t        *testing.T
	rng      *rand.Rand
	audit    *audit
	procs    []*simProcess
	skew     []atomic.Int64 // of each host's wall clock
	furthest time.Duration  // the largest skew so far
	release  int
	// hung makes the runs of the schedule with a timeout ignore their context.
	hung atomic.Bool
	// long makes the runs that start outlast the drain timeout.
	long atomic.Bool
}

type simProcess struct {
	stop context.CancelFunc
	done chan struct{}
	// halts counts the pauses and the crash. The goroutines of a halted process keep running
	// in the bubble, so their runs may appear to overlap with others.
	halts atomic.Int64
}

func simulate(t *testing.T, seed uint64) *audit {
	a := newAudit()
	synctest.Test(t, func(t *testing.T) {
		nodes := 3 + 2*int(seed%5/4)
		s := &simulation{t: t, rng: rand.New(rand.NewPCG(seed, 0)), audit: a, procs: make([]*simProcess, nodes), skew: make([]atomic.Int64, nodes)}
		s.Cluster = nodetest.New(t, nodetest.Config{
			Nodes: nodes, Seed: seed, Idle: true, Timing: node.Timing{SessionTTL: 5 * time.Second, DrainTimeout: 3 * time.Second, KillTimeout: time.Second},
			Seams: func(_ int, h *failpoint.Hooks) { h.SnapshotEntries = 200 },
		})
		for i := range nodes {
			s.start(i)
		}
		s.WaitReady()
		go func() {
			for syncutil.Sleep(t.Context(), 250*time.Millisecond) == nil {
				s.observe()
			}
		}()
		requests, stopRequests := context.WithCancel(t.Context())
		defer stopRequests()
		go s.repeat(requests, rand.New(rand.NewPCG(seed, 1)))
		// Every seed has each of the first six faults. Faults overlap, within the limit of
		// one process that is down or paused.
		faults := []func(){s.crash, s.partition, s.stepClock, s.deploy, s.operate, s.interruptRetry, s.pause}
		plan := slices.Clone(faults[:6])
		for range 5 {
			plan = append(plan, faults[s.rng.IntN(len(faults))])
		}
		s.rng.Shuffle(len(plan), func(i, j int) { plan[i], plan[j] = plan[j], plan[i] })
		for _, fault := range plan {
			s.sleep(5 * time.Second)
			fault()
		}
		stopRequests()
		s.settle()
		s.hang()
		s.deployDuringLongRuns()
		for i, p := range s.procs {
			a.stopping(s.Node(i).InstanceID())
			p.stop()
		}
		for _, p := range s.procs {
			<-p.done
		}
		s.Converge()
		a.final = s.observe()
	})
	return a
}

func (s *simulation) sleep(most time.Duration) { time.Sleep(time.Duration(s.rng.Int64N(int64(most)))) }
func (s *simulation) anyNode() int             { return s.rng.IntN(s.Len()) }

func (s *simulation) start(i int) {
	s.Start(i)
	ctx, stop := context.WithCancel(s.t.Context())
	p := &simProcess{stop: stop, done: make(chan struct{})}
	s.procs[i] = p
	scheduler := New(s.Node(i), Config{Stuck: coord.StuckConfig{WhenLost: coord.PolicyReport}})
	defs := slices.DeleteFunc(simDefinitions(s.release), func(d Definition) bool { return d.MaxConcurrent > 0 })
	for j := range defs {
		defs[j].Func = func(ctx context.Context, r Run) error { return s.work(ctx, p, defs[j].Retries, r) }
	}
	if err := scheduler.Set(defs); err != nil {
		s.t.Fatal(err)
	}
	s.addTable(scheduler, p)
	go func() {
		defer close(p.done)
		if err := scheduler.Run(ctx); err != nil {
			s.t.Error(err)
		}
	}()
}

// addTable declares simTable, and checks that the process keeps to its limit.
func (s *simulation) addTable(scheduler *Scheduler, p *simProcess) {
	var running atomic.Int64
	template := simTable
	template.Func = func(ctx context.Context, r Run) error {
		defer running.Add(-1)
		if n := running.Add(1); n > int64(simTable.MaxConcurrent) {
			s.t.Errorf("%s is one of %d runs of its table in one process", r.Name, n)
		}
		return s.work(ctx, p, simTable.Retries, r)
	}
	table, err := scheduler.NewTable(template)
	if err == nil {
		err = table.Set(simEntries)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// work usually takes a second or less, and sometimes longer than the period or the drain timeout.
func (s *simulation) work(ctx context.Context, p *simProcess, retries int, r Run) (err error) {
	end := s.audit.begin(r, retries, &p.halts)
	defer func() { end(err == nil) }()
	for r.Name == "skip" && s.hung.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	dice := rand.New(rand.NewPCG(uint64(r.Due.Unix()), r.Lease.Token()+uint64(len(r.Name)+100*r.Attempt)))
	takes := time.Duration(dice.Int64N(int64(time.Second)))
	if dice.IntN(8) == 0 {
		takes *= 8
	}
	if s.long.Load() {
		takes = 10 * time.Second
	}
	fails := dice.IntN(10) == 0 || strings.HasPrefix(r.Name, "flaky") && dice.IntN(2) == 0
	if err := syncutil.Sleep(ctx, takes); err != nil || !fails {
		return err
	}
	return errors.New("planned failure")
}

// observe passes the newest replica to the audit, and returns it.
func (s *simulation) observe() *fsm.View {
	newest := s.Node(0).View()
	for i := range s.Len() {
		if v := s.Node(i).View(); v.Revision() > newest.Revision() {
			newest = v
		}
	}
	s.audit.observe(newest)
	return newest
}

func (s *simulation) crash() { s.crashNode(s.anyNode()) }

// interruptRetry crashes a node during the retry of a failed run, if one begins soon.
func (s *simulation) interruptRetry() {
	for range 300 {
		for st := range new(Describer).List(s.observe(), "") {
			if r := st.Last; r != nil && r.Outcome == fsm.OutcomeStarted && r.Scheduled.Failures > 0 {
				for i := range s.Len() {
					if s.Node(i).ID() == r.Who.NodeID {
						s.crashNode(i)
					}
				}
				return
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (s *simulation) crashNode(i int) {
	p := s.procs[i]
	p.halts.Add(1)
	s.Crash(i)
	p.stop()
	s.sleep(12 * time.Second)
	<-p.done
	s.start(i)
}

func (s *simulation) pause() {
	i := s.anyNode()
	s.procs[i].halts.Add(1)
	s.Pause(i)
	s.sleep(12 * time.Second)
	s.Resume(i)
	s.procs[i].halts.Add(1)
}

// partition isolates a node or cuts a link. It heals in the background, so that the next faults
// can take the quorum away.
func (s *simulation) partition() {
	i, j := s.anyNode(), s.anyNode()
	heal := func() { s.Heal(i, j) }
	if i == j || s.rng.IntN(2) == 0 {
		s.Isolate(i)
		heal = func() { s.Rejoin(i) }
	} else {
		s.Cut(i, j)
	}
	timer := time.AfterFunc(time.Duration(s.rng.Int64N(int64(15*time.Second))), heal)
	s.t.Cleanup(func() { timer.Stop() })
}

// stepClock sets the wall clock of one host, or of all, up to three minutes off.
func (s *simulation) stepClock() {
	most := []time.Duration{time.Second, 10 * time.Second, 10 * time.Second, 3 * time.Minute}[s.rng.IntN(4)]
	skew := time.Duration(s.rng.Int64N(int64(2*most))) - most
	only := s.rng.IntN(s.Len() + 1)
	for i := range s.Len() {
		if only == i || only == s.Len() {
			s.setSkew(i, skew)
		}
	}
}

func (s *simulation) setSkew(i int, skew time.Duration) {
	s.furthest = max(s.furthest, skew)
	s.Clock(i).StepWall(skew - time.Duration(s.skew[i].Swap(int64(skew))))
}

// deploy restarts the nodes one at a time with the next release.
func (s *simulation) deploy() {
	s.release++
	for _, i := range s.rng.Perm(s.Len()) {
		p := s.procs[i]
		s.audit.stopping(s.Node(i).InstanceID())
		p.stop()
		_ = s.Stop(i) // a hand-over may fail during a partition
		<-p.done
		s.start(i)
		s.sleep(4 * time.Second)
	}
}

// deployDuringLongRuns deploys without other faults, so every run that is lost must count as interrupted.
func (s *simulation) deployDuringLongRuns() {
	s.long.Store(true)
	defer s.long.Store(false)
	time.Sleep(6 * time.Second)
	before := s.observe()
	s.deploy()
	interrupted := 0
	for job := range s.observe().Jobs("", "") {
		earlier, _ := before.Job(job.Key)
		for r := range job.Recent() {
			if r.Outcome != fsm.OutcomeLost || hasEnded(earlier, r) {
				continue
			}
			if interrupted++; !r.Scheduled.Interrupted {
				s.t.Errorf("%s: the deploy has lost %v as if in a crash", job.Key, r.Scheduled)
			}
		}
	}
	if interrupted == 0 {
		s.t.Error("the deploy has interrupted no run")
	}
}

func hasEnded(job *fsm.Job, run *fsm.JobRun) bool {
	for r := range job.Recent() {
		if r.Token == run.Token && r.At == run.At {
			return r.EndedAt != 0
		}
	}
	return false
}

// hang makes a run ignore its timeout. It must be reported, and the schedule must continue once
// the run returns.
func (s *simulation) hang() {
	status := func() Status {
		st, _ := Describe(s.observe(), "skip")
		return st
	}
	s.hung.Store(true)
	defer s.hung.Store(false)
	s.Until(30*time.Second, "the hung run is reported", func() bool { return status().Stuck })
	total := status().Job.Total
	s.hung.Store(false)
	s.Until(time.Minute, "the schedule continues", func() bool { return status().Job.Total > total })
}

func anySchedule(rng *rand.Rand) string {
	defs := simDefinitions(0)
	return defs[rng.IntN(len(defs))].Name
}

// repeat keeps asking for recent due times again, and sometimes for a plain trigger. Many of those
// requests are refused, or reach a node that is down.
func (s *simulation) repeat(ctx context.Context, rng *rand.Rand) {
	for syncutil.Sleep(ctx, time.Duration(rng.Int64N(int64(4*time.Second)))) == nil {
		op := &fsm.TriggerSchedule{Name: anySchedule(rng)}
		if st, ok := Describe(s.observe(), op.Name); ok && rng.IntN(4) != 0 {
			period := simPeriods[st.Job.Schedule.Expression+" "+st.Job.Schedule.Zone]
			op.Due = (st.Job.Schedule.Cursor/period + 1 - rng.Int64N(4)) * period
		}
		call, cancel := context.WithTimeout(ctx, 2*time.Second)
		_, _ = s.Node(rng.IntN(s.Len())).Propose(call, op)
		cancel()
	}
}

// operate triggers a schedule, pauses it several times in a row, and then for a while.
func (s *simulation) operate() {
	name, n := anySchedule(s.rng), s.Node(s.anyNode())
	trigger, resume := &fsm.TriggerSchedule{Name: name}, &fsm.SetPause{Group: fsm.SchedulesGroup, Workload: name}
	pause := &fsm.SetPause{Group: fsm.SchedulesGroup, Workload: name, Paused: true, ExpiresInMs: 1000 + s.rng.Int64N(10_000)}
	for _, op := range []fsm.Op{trigger, trigger, pause, resume, pause, resume, pause} {
		_, _ = n.Propose(s.Context(2*time.Second), op) // there may be no quorum
		s.sleep(2 * time.Second)
	}
}

// settle ends all faults except for one wrong clock, and waits until every schedule has succeeded
// again and is up to date.
func (s *simulation) settle() {
	s.Net.HealAll()
	for i := range s.Len() {
		s.setSkew(i, s.furthest)
	}
	s.Clock(s.anyNode()).StepWall(time.Duration(4*s.rng.IntN(2)-2) * time.Hour)
	now := func() time.Time { return time.Now().Add(s.furthest) }
	healed := now()
	allRun := func(exceptHeld bool) bool {
		all := slices.Collect(new(Describer).List(s.observe(), ""))
		return len(all) == len(simDefinitions(0)) && !slices.ContainsFunc(all, func(st Status) bool {
			if exceptHeld && st.Pause != nil && st.Pause.By == fsm.ByCrashHold {
				return false
			}
			return st.Job.Schedule.LastSuccessAt <= healed.UnixNano() || now().Sub(time.Unix(st.Job.Schedule.Cursor, 0)).Abs() > 11*time.Second
		})
	}
	s.Until(3*time.Minute, "every schedule runs again, unless it is held back", func() bool { return allRun(true) })

	// interruptRetry can kill several nodes in a row during the runs of one schedule, which is then held back.
	var hold time.Duration
	if v := s.observe(); v.CrashSearch() != nil {
		hold = v.CrashSearch().TimeLeft(v)
	}
	s.Until(hold+time.Minute, "a schedule runs again after its hold", func() bool { return allRun(false) })
}
