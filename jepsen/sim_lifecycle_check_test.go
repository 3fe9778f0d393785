package jepsen_test

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The checks of TestSimLifecycle. They compare clusters with each other.
const (
	checkLifecycleOverlap  = "run-overlap"
	checkLifecycleTokens   = "token-order"
	checkLifecycleSplit    = "split-ends"
	checkLifecycleStranger = "stranger"
	checkLifecycleRecovery = "recovery"
	checkLifecycleExits    = "exits"
	checkLifecycleState    = "checkpoints"
)

const (
	splitLimit    = 15 * time.Second // from the healing of discovery to the end of a split
	recoveryLimit = 60 * time.Second // from the healing of discovery to one ready cluster

	// notYet is the time of an event that did not happen.
	notYet = time.Duration(math.MaxInt64)
)

// lifecycleHistory is the recording of one seed. Times count from its start.
type lifecycleHistory struct {
	processes   []*processRecord
	runs        []*runRecord
	checkpoints []*checkpointRecord
	answers     []answerRecord
	rounds      []roundRecord
	// disturbances lists the times at which the stranger was unready or had other members.
	disturbances []string
}

// processRecord is one start of a replica. It belongs to at most one cluster, in one or more
// generations.
type processRecord struct {
	name              string
	cluster           string // empty if it never had one
	start, ready, end time.Duration
	stranger          bool
	alone             bool   // it had no join list
	resumed           bool   // its data directory already belonged to the cluster
	rejoined          bool   // the operator called Rejoin
	lostTo            string // the cluster for which it gave up its own
	failure           string // an unexpected error of New or Run
	killed            atomic.Bool
}

func (p *processRecord) aliveAt(t time.Duration) bool { return p.start <= t && t < p.end }

// runRecord is one run of a singleton.
type runRecord struct {
	process    *processRecord
	token      uint64
	start, end time.Duration
}

func (r *runRecord) String() string {
	end := "the end"
	if r.end != notYet {
		end = r.end.String()
	}
	return fmt.Sprintf("%s (cluster %.8s, token %d, %v to %s)", r.process.name, r.process.cluster, r.token, r.start, end)
}

// checkpointRecord is the attempt of a run to replace the checkpoint with its own token.
type checkpointRecord struct {
	run   *runRecord
	found uint64 // the previous value, or 0
	saved bool   // the write was acknowledged
}

// answerRecord is an answer to a lookup of the join name that omitted running replicas.
type answerRecord struct {
	at      time.Duration
	asker   *processRecord
	omitted []*processRecord
	shown   []string // the clusters of the listed replicas that were not stopping
	partial bool     // it came with an error that says so
}

// roundRecord is the quiet period after a round of operations.
type roundRecord struct {
	healed time.Duration // the operations are complete, and all answers are correct
	end    time.Duration
	// mayLackQuorum is set if crashes may have destroyed a majority of the voters.
	mayLackQuorum bool
	// replicas holds the latest process of each wanted replica at end, and unready the reasons
	// of those that were not ready.
	replicas []*processRecord
	unready  []string
}

// checkLifecycle returns the verdicts on a history.
func checkLifecycle(h *lifecycleHistory) []harness.Verdict {
	faults := map[string][]string{}
	report := func(check, format string, args ...any) {
		faults[check] = append(faults[check], fmt.Sprintf(format, args...))
	}
	h.checkRuns(report)
	h.checkRounds(report)
	h.checkStranger(report)
	h.checkCheckpoints(report)
	for _, p := range h.processes {
		if p.failure != "" {
			report(checkLifecycleExits, "%s: %s", p.name, p.failure)
		}
	}
	var verdicts []harness.Verdict
	for _, check := range []string{checkLifecycleOverlap, checkLifecycleTokens, checkLifecycleSplit, checkLifecycleStranger, checkLifecycleRecovery, checkLifecycleExits, checkLifecycleState} {
		verdicts = append(verdicts, harness.NewVerdict(check, len(h.processes), faults[check]))
	}
	return verdicts
}

type reportFunc func(check, format string, args ...any)

// checkRuns requires that a run has ended when one with a higher token starts.
func (h *lifecycleHistory) checkRuns(report reportFunc) {
	runs := h.runsOf(false)
	for i, later := range runs {
		for _, earlier := range runs[:i] {
			low, high := earlier, later
			if low.token > high.token {
				low, high = high, low
			}
			restarted := low.token == high.token && low.process == high.process && !overlap(low, high)
			if low.end > high.start && !restarted {
				h.checkConflict(low, high, report)
			}
		}
	}
}

func overlap(a, b *runRecord) bool { return max(a.start, b.start) < min(a.end, b.end) }

// checkConflict judges a run that was active after one with a higher token had started.
func (h *lifecycleHistory) checkConflict(low, high *runRecord, report reportFunc) {
	a, b := low.process.cluster, high.process.cluster
	hiddenAt, hidden := h.lastHidden(a, b, max(low.start, high.start))
	switch {
	case overlap(low, high) && !hidden:
		report(checkLifecycleOverlap, "%v overlaps %v", low, high)
	case overlap(low, high) && min(low.end, high.end) > h.splitDeadline(hiddenAt):
		report(checkLifecycleSplit, "%v and %v overlap after %v", low, high, h.splitDeadline(hiddenAt))
	case !hidden && !h.returnedAfter(a, b, low.start):
		report(checkLifecycleTokens, "%v follows %v", low, high)
	case low.end > h.splitDeadline(high.start, a, b):
		report(checkLifecycleSplit, "%v has a lower token than %v after %v", low, high, h.splitDeadline(high.start, a, b))
	}
}

// lastHidden returns the last time until limit at which one of two clusters was starting and
// could not find the other. That is the only excuse for an overlap.
func (h *lifecycleHistory) lastHidden(a, b string, limit time.Duration) (at time.Duration, found bool) {
	if a == b {
		return 0, false
	}
	for _, p := range h.processes {
		if p.alone && p.start <= limit && (p.cluster == a || p.cluster == b) {
			at, found = max(at, p.start), true
		}
	}
	for _, answer := range h.answers {
		if answer.at <= limit && (h.hides(answer, a, b) || h.hides(answer, b, a)) {
			at, found = max(at, answer.at), true
		}
	}
	return at, found
}

// hides reports whether an answer hid all of cluster other from cluster own, before own served.
// A partial answer is no reason to bootstrap, but it must not keep a cluster from restarting.
func (h *lifecycleHistory) hides(a answerRecord, own, other string) bool {
	return a.asker.cluster == own && (!a.partial || a.asker.resumed) && !slices.Contains(a.shown, other) &&
		slices.ContainsFunc(a.omitted, func(p *processRecord) bool { return p.cluster == other }) &&
		!h.has(own, func(p *processRecord) bool { return p.ready < a.at && a.at < p.end })
}

// returnedAfter reports whether cluster own was down entirely, and started again after cluster
// other had begun and no later than limit.
func (h *lifecycleHistory) returnedAfter(own, other string, limit time.Duration) bool {
	return own != other && h.has(own, func(first *processRecord) bool {
		return first.resumed && first.start <= limit &&
			!h.has(own, func(p *processRecord) bool { return p.start < first.start && first.start < p.end }) &&
			h.has(other, func(p *processRecord) bool { return p.start <= first.start })
	})
}

// has reports whether a process of the cluster satisfies ok.
func (h *lifecycleHistory) has(cluster string, ok func(*processRecord) bool) bool {
	return slices.ContainsFunc(h.processes, func(p *processRecord) bool { return p.cluster == cluster && ok(p) })
}

// splitDeadline returns the time by which a split that existed at t must have ended. It counts
// from the next healing at which all the given clusters were running, and so could meet.
func (h *lifecycleHistory) splitDeadline(t time.Duration, clusters ...string) time.Duration {
	for _, r := range h.rounds {
		down := func(c string) bool { return !h.has(c, func(p *processRecord) bool { return p.aliveAt(r.healed) }) }
		if r.end >= t && !slices.ContainsFunc(clusters, down) {
			return r.healed + splitLimit
		}
	}
	return notYet
}

// servingAt returns the clusters, apart from the stranger, that had a process at t which had
// become ready.
func (h *lifecycleHistory) servingAt(t time.Duration) (clusters []string) {
	for _, p := range h.processes {
		if !p.stranger && p.ready <= t && t < p.end && !slices.Contains(clusters, p.cluster) {
			clusters = append(clusters, p.cluster)
		}
	}
	return clusters
}

func (h *lifecycleHistory) runsOf(stranger bool) []*runRecord {
	return slices.DeleteFunc(slices.Clone(h.runs), func(r *runRecord) bool { return r.process.stranger != stranger })
}

func (h *lifecycleHistory) runningAt(t time.Duration) bool {
	return slices.ContainsFunc(h.runsOf(false), func(r *runRecord) bool { return r.start <= t && t < r.end })
}

// hasOverlap reports whether two clusters ran the singleton at the same time.
func (h *lifecycleHistory) hasOverlap() bool {
	runs := h.runsOf(false)
	return slices.ContainsFunc(runs, func(a *runRecord) bool {
		return slices.ContainsFunc(runs, func(b *runRecord) bool { return a.process.cluster != b.process.cluster && overlap(a, b) })
	})
}

// unsettled explains why the replicas were not one working cluster at the end of a round, or
// returns "".
func (h *lifecycleHistory) unsettled(r roundRecord) string {
	switch {
	case len(r.unready) > 0:
		return fmt.Sprintf("%d of %d replicas are not ready; %s", len(r.unready), len(r.replicas), r.unready[0])
	case slices.ContainsFunc(r.replicas, func(p *processRecord) bool { return p.cluster != r.replicas[0].cluster }):
		return "the replicas are ready in several clusters"
	case !h.runningAt(r.end):
		return "the singleton is not running"
	}
	return ""
}

// checkRounds checks liveness, and that only the loser of an excused split needs an operator.
func (h *lifecycleHistory) checkRounds(report reportFunc) {
	for _, r := range h.rounds {
		if r.mayLackQuorum {
			return
		}
		if why := h.unsettled(r); why != "" {
			report(checkLifecycleRecovery, "%v after the healing at %v, %s", r.end-r.healed, r.healed, why)
		} else if r.end-r.healed > recoveryLimit {
			report(checkLifecycleRecovery, "the recovery from %v took %v", r.healed, r.end-r.healed)
		}
		if t := r.healed + splitLimit; t <= r.end && len(h.servingAt(r.healed)) > 1 && !h.runningAt(t) {
			report(checkLifecycleSplit, "no cluster runs the singleton at %v", t)
		}
	}
	for _, loser := range h.processes {
		if loser.rejoined && !slices.ContainsFunc(h.processes, func(p *processRecord) bool {
			a, b := loser.cluster, p.cluster
			_, hidden := h.lastHidden(a, b, loser.end)
			return b != "" && !p.stranger && (hidden || h.returnedAfter(a, b, loser.end) || h.returnedAfter(b, a, loser.end))
		}) {
			report(checkLifecycleRecovery, "%s needed an operator, although its cluster could find all others", loser.name)
		}
	}
}

// checkCheckpoints requires that a cluster keeps each checkpoint, and gives it up only for a
// cluster that has one too.
func (h *lifecycleHistory) checkCheckpoints(report reportFunc) {
	for _, c := range h.checkpoints {
		if !c.saved {
			continue
		}
		cluster := c.run.process.cluster
		for _, later := range h.checkpoints {
			if later.run.process.cluster == cluster && later.run.token > c.run.token && later.found < c.run.token {
				report(checkLifecycleState, "%v does not find the checkpoint of %v", later.run, c.run)
			}
		}
		for _, p := range h.processes {
			ofWinner := func(w *checkpointRecord) bool { return w.run.process.cluster == p.lostTo && w.run.start <= p.end }
			if p.cluster == cluster && p.lostTo != "" && c.run.start < p.end && !slices.ContainsFunc(h.checkpoints, ofWinner) {
				report(checkLifecycleState, "%s gives up the checkpoint of %v for cluster %.8s, which has none", p.name, c.run, p.lostTo)
			}
		}
	}
}

// checkStranger requires that the stranger kept its readiness, its members and its only run.
func (h *lifecycleHistory) checkStranger(report reportFunc) {
	i := slices.IndexFunc(h.processes, func(p *processRecord) bool { return p.stranger })
	if i < 0 {
		return
	}
	for _, d := range h.disturbances {
		report(checkLifecycleStranger, "%s", d)
	}
	for _, p := range h.processes {
		if p.cluster != "" && p.stranger != (p.cluster == h.processes[i].cluster) {
			report(checkLifecycleStranger, "%s belongs to cluster %.8s, and the stranger is %.8s", p.name, p.cluster, h.processes[i].cluster)
		}
	}
	if runs := h.runsOf(true); len(runs) != 1 || runs[0].end != notYet {
		report(checkLifecycleStranger, "the stranger's runs are %v, not a single one that lasts", runs)
	}
}

func TestLifecycleChecker(t *testing.T) {
	const s = time.Second
	// Cluster A serves from 1 s. Cluster B starts at 10 s, with an answer that hides A, and
	// serves from 11 s. Discovery heals at 20 s, B stops at 25 s, and A raises its token.
	type split struct {
		*lifecycleHistory
		a, b, stranger                     *processRecord
		runA, runB, runRaised, runStranger *runRecord
	}
	build := func() split {
		h := split{
			a:        &processRecord{name: "a", cluster: "A", ready: s, end: notYet},
			b:        &processRecord{name: "b", cluster: "B", start: 10 * s, ready: 11 * s, end: 25 * s, lostTo: "A"},
			stranger: &processRecord{name: "s", cluster: "S", ready: s, end: notYet, stranger: true},
		}
		h.runA, h.runB = &runRecord{h.a, 100, s, 26 * s}, &runRecord{h.b, 200, 11 * s, 25 * s}
		h.runRaised, h.runStranger = &runRecord{h.a, 300, 26 * s, notYet}, &runRecord{h.stranger, 150, s, notYet}
		h.lifecycleHistory = &lifecycleHistory{
			processes: []*processRecord{h.a, h.b, h.stranger},
			runs:      []*runRecord{h.runA, h.runStranger, h.runB, h.runRaised},
			answers:   []answerRecord{{at: 10 * s, asker: h.b, omitted: []*processRecord{h.a}}},
			rounds:    []roundRecord{{healed: 20 * s, end: 40 * s, replicas: []*processRecord{h.a}}},
		}
		return h
	}
	// returns makes A start from its directory while B runs, and run after B with a lower token.
	returns := func(h split) {
		h.answers, h.a.resumed, h.a.start, h.a.ready, h.runA.start = nil, true, 15*s, 25*s, 25*s
	}
	for _, tc := range []struct {
		name string
		edit func(split)
		want string
	}{
		{"a split that ends", func(split) {}, ""},
		{"an earlier round", func(h split) { h.rounds = append([]roundRecord{{healed: 2 * s, end: 3 * s}}, h.rounds...) }, ""},
		{"no join list", func(h split) { h.answers, h.b.alone = nil, true }, ""},
		{"nothing hidden", func(h split) { h.answers = nil }, "run-overlap"},
		{"another replica hidden", func(h split) { h.answers[0].omitted[0] = h.stranger }, "run-overlap"},
		{"one member shown", func(h split) { h.answers[0].shown = []string{"A"} }, "run-overlap"},
		{"hidden from a cluster that serves", func(h split) { h.answers[0].at, h.runB.start = 12*s, 13*s }, "run-overlap"},
		{"bootstrap on a partial answer", func(h split) { h.answers[0].partial = true }, "run-overlap"},
		{"restart on a partial answer", func(h split) { h.answers[0].partial, h.b.resumed = true, true }, ""},
		{"overlap within a cluster", func(h split) { h.runA.end = 27 * s }, "run-overlap"},
		{"token goes back within a cluster", func(h split) { h.runRaised.token, h.runB.token, h.runA.token = 50, 40, 100 }, "token-order"},
		{"the loser keeps running", func(h split) { h.runB.end = 36 * s }, "split-ends"},
		{"the winner keeps its token", func(h split) { h.runRaised.token = 101 }, "split-ends"},
		{"the clusters never meet", func(h split) { h.runRaised.token, h.b.end, h.runB.end = 101, 19*s, 19*s }, ""},
		{"the winner runs too late", func(h split) { h.runRaised.start = 36 * s }, "split-ends"},
		{"a cluster returns with lower tokens", returns, ""},
		{"a new cluster has lower tokens", func(h split) { returns(h); h.a.resumed = false }, "token-order"},
		{"a cluster returns and overlaps", func(h split) { returns(h); h.runA.start = 16 * s }, "run-overlap"},
		{"an operator after a split", func(h split) { h.b.rejoined = true }, ""},
		{"an operator without a split", func(h split) {
			h.answers, h.b.rejoined, h.runs = nil, true, []*runRecord{h.runStranger, h.runRaised}
		}, "recovery"},
		{"unready", func(h split) { h.rounds[0].unready = []string{"a: no leader"} }, "recovery"},
		{"unready without a quorum", func(h split) { h.rounds[0].unready, h.rounds[0].mayLackQuorum = []string{"a: no leader"}, true }, ""},
		{"ready in two clusters", func(h split) { h.rounds[0].replicas = []*processRecord{h.a, h.b} }, "recovery"},
		{"ready without a run", func(h split) { h.runRaised.end = 39 * s }, "recovery"},
		{"ready too late", func(h split) { h.rounds[0].end = 81 * s }, "recovery"},
		{"the stranger is unready", func(h split) { h.disturbances = []string{"s: no leader"} }, "stranger"},
		{"the stranger loses its run", func(h split) { h.runStranger.end = 30 * s }, "stranger"},
		{"a replica joins the stranger", func(h split) { h.processes = append(h.processes, &processRecord{cluster: "S"}) }, "stranger"},
		{"a checkpoint is kept", func(h split) { h.checkpoints = []*checkpointRecord{{h.runA, 0, true}, {h.runRaised, 100, true}} }, ""},
		{"a checkpoint disappears", func(h split) { h.checkpoints = []*checkpointRecord{{h.runA, 0, true}, {h.runRaised, 0, true}} }, "checkpoints"},
		{"a write fails", func(h split) { h.checkpoints = []*checkpointRecord{{h.runA, 0, false}, {h.runRaised, 0, true}} }, ""},
		{"state loses to state", func(h split) { h.checkpoints = []*checkpointRecord{{h.runA, 0, true}, {h.runB, 0, true}} }, ""},
		{"state loses to no state", func(h split) { h.checkpoints = []*checkpointRecord{{h.runB, 0, true}, {h.runRaised, 0, true}} }, "checkpoints"},
		{"Run fails", func(h split) { h.b.failure = "duplicate node ID" }, "exits"},
	} {
		h := build()
		tc.edit(h)
		var want []string
		if tc.want != "" {
			want = []string{tc.want}
		}
		if got := harness.FailedChecks(checkLifecycle(h.lifecycleHistory)); !slices.Equal(got, want) {
			t.Errorf("%s: failed checks %v, want %v", tc.name, got, want)
		}
	}
}
