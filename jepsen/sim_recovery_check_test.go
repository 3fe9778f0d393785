package jepsen_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// The checks that TestSimRecovery has in addition to those that it shares with TestSimLifecycle.
const (
	checkNeedlessRecovery = "needless-recovery"
	checkEarlyRecovery    = "early-recovery"
	checkSurvivorRestarts = "restarts"
)

const (
	autoRecoverWait = 45 * time.Second
	resumeLimit     = autoRecoverWait + 90*time.Second // from the last fault to a run
	settleLimit     = resumeLimit + recoveryLimit      // from the last fault to one ready cluster
	noticeLimit     = 10 * time.Second                 // a shorter fault may fall between two polls of a node

	restartLoopStarts = 10 // more starts of one replica than the faults of a seed explain
)

// recoveryHistory is the recording of one seed. Times count from its start.
type recoveryHistory struct {
	*lifecycleHistory // its processes and runs

	clientRuns []*runRecord
	reads      []checkpointRead
	recoveries []recoveryRecord
	blocks     []*blockRecord
	outages    []outageRecord
}

// timedCheckpoint is a checkpoint of a cluster. Its value is the time of its write, or 0 for none.
type timedCheckpoint struct {
	cluster string
	value   time.Duration
}

// checkpointRead is what a run found at its start, and the checkpoints that had survived until then.
type checkpointRead struct {
	run      *runRecord
	found    timedCheckpoint
	survived []timedCheckpoint
}

type recoveryRecord struct {
	at     time.Duration
	nodeID string
}

// blockRecord is a period in which each lookup of a node gave it the same reason not to recover.
type blockRecord struct {
	nodeID, reason string
	from, until    time.Duration
}

// outageRecord is one round of faults.
type outageRecord struct {
	healed, resumed, end time.Duration
	unsettled            string           // why the replicas were not one working cluster at end
	lost                 bool             // a replica was unlisted
	unreplaced           bool             // the quorum was lost, and every new replica had already been ready
	newClusters          int              // new generations count too
	survivors            []*processRecord // those that must still run at end
}

// extraWait returns how long the survivors wait for a replacement that does not come.
func (o outageRecord) extraWait() time.Duration {
	if o.unreplaced {
		return 3*time.Minute + 30*time.Second // they first notice the loss, and a poll takes seconds
	}
	return 0
}

// clusterOrigin returns the part of a cluster ID that all its generations share.
func clusterOrigin(id string) string {
	origin, _, _ := strings.Cut(id, ".")
	return origin
}

// checkRecovery returns the verdicts on a history.
func checkRecovery(h *recoveryHistory) (verdicts []harness.Verdict) {
	faults := map[string][]string{}
	report := func(check, format string, args ...any) {
		faults[check] = append(faults[check], fmt.Sprintf(format, args...))
	}
	checkOneHolder(h.runs, report)
	checkOneHolder(h.clientRuns, report)
	h.checkOutages(report)
	for _, r := range h.recoveries {
		for _, b := range h.blocks {
			if b.nodeID == r.nodeID && min(b.until, r.at)-max(b.from, r.at-autoRecoverWait) >= noticeLimit {
				report(checkEarlyRecovery, "%.12s recovers at %v, although %s from %v to %v", r.nodeID, r.at, b.reason, b.from, b.until)
			}
		}
	}
	for _, r := range h.reads {
		for _, c := range r.survived {
			rival := r.found.value != 0 && clusterOrigin(r.found.cluster) != clusterOrigin(c.cluster)
			if r.found.value < c.value && !rival {
				report(checkLifecycleState, "%v finds the checkpoint of %v, although that of %v in %s had survived", r.run, r.found.value, c.value, shortCluster(c.cluster))
			}
		}
	}
	starts := map[string]int{}
	for _, p := range h.processes {
		replica, _, _ := strings.Cut(p.name, "/")
		if starts[replica]++; starts[replica] == restartLoopStarts {
			report(checkSurvivorRestarts, "%s restarts in a loop at %v", replica, p.start)
		}
		if p.failure != "" {
			report(checkLifecycleExits, "%s: %s", p.name, p.failure)
		}
	}
	for _, check := range []string{
		checkLifecycleOverlap, checkLifecycleTokens, checkNeedlessRecovery, checkEarlyRecovery,
		checkLifecycleState, checkLifecycleRecovery, checkSurvivorRestarts, checkLifecycleExits,
	} {
		verdicts = append(verdicts, harness.NewVerdict(check, len(h.processes), faults[check]))
	}
	return verdicts
}

// checkOneHolder checks the runs of one key, which are in the order of their starts.
func checkOneHolder(runs []*runRecord, report reportFunc) {
	for i, later := range runs {
		for _, earlier := range runs[:i] {
			if overlap(earlier, later) {
				report(checkLifecycleOverlap, "%v overlaps %v", earlier, later)
			} else if later.token < earlier.token || later.token == earlier.token && later.process != earlier.process {
				report(checkLifecycleTokens, "%v follows %v", later, earlier)
			}
		}
	}
}

func (h *recoveryHistory) checkOutages(report reportFunc) {
	for _, o := range h.outages {
		if o.unsettled != "" {
			report(checkLifecycleRecovery, "%v after the last fault at %v, %s", o.end-o.healed, o.healed, o.unsettled)
		} else if o.resumed-o.healed > resumeLimit+max(o.extraWait(), h.givingWay(o)) {
			report(checkLifecycleRecovery, "the work resumes %v after the last fault at %v", o.resumed-o.healed, o.healed)
		}
		if !o.lost && o.newClusters > 0 {
			report(checkNeedlessRecovery, "the cluster has changed by %v, although no replica was lost", o.end)
		}
		mayRestart := o.unreplaced
		for _, p := range o.survivors {
			if p.end <= o.end && mayRestart {
				mayRestart = false
			} else if p.end <= o.end {
				report(checkSurvivorRestarts, "the survivor %s exits at %v", p.name, p.end)
			}
		}
	}
}

// givingWay returns how long replicas took to give up their cluster after the last fault, if that fault
// was the return of a replica with its data. The recovery can only begin then.
func (h *recoveryHistory) givingWay(o outageRecord) (took time.Duration) {
	returned := func(p *processRecord) bool {
		return p.resumed && o.healed-noticeLimit <= p.start && p.start <= o.healed
	}
	if !slices.ContainsFunc(h.processes, returned) {
		return 0
	}
	for _, p := range h.processes {
		if p.end < o.resumed {
			took = max(took, p.end-o.healed)
		}
	}
	return took
}

func TestRecoveryChecker(t *testing.T) {
	const s = time.Second
	type history = *recoveryHistory
	returns := func(h history, until time.Duration) {
		h.processes = append(h.processes, &processRecord{name: "a/2", resumed: true, start: 30 * s, end: until})
	}
	for _, tc := range []struct {
		name string
		edit func(history)
		want string
	}{
		{"a recovery", func(history) {}, ""},
		{"two runs", func(h history) { h.runs[0].end = 136 * s }, "run-overlap"},
		{"two clients", func(h history) { h.clientRuns[0].end = 136 * s }, "run-overlap"},
		{"a lower token", func(h history) { h.runs[1].token = 9 }, "token-order"},
		{"the same token", func(h history) { h.clientRuns[1].token = 11 }, "token-order"},
		{"nothing lost", func(h history) { h.outages[0].lost = false }, "needless-recovery"},
		{"a dead replica is listed", func(h history) { h.blocks[0].until = 40 * s }, "early-recovery"},
		{"an older checkpoint", func(h history) { h.reads[0].found.value = 6 * s }, "checkpoints"},
		{"a bootstrap beside a survivor", func(h history) { h.reads[0].found = timedCheckpoint{"B", 0} }, "checkpoints"},
		{"a rival with state", func(h history) { h.reads[0].found = timedCheckpoint{"B", s} }, ""},
		{"too late", func(h history) { h.outages[0].resumed = 166 * s }, "recovery"},
		{"unready", func(h history) { h.outages[0].unsettled = "b is not ready" }, "recovery"},
		{"the survivor restarts", func(h history) { h.processes[1].end = 75 * s }, "restarts"},
		{"a substitute", func(h history) { h.processes[1].end, h.outages[0].unreplaced, h.outages[0].resumed = 75*s, true, 375*s }, ""},
		{"a late substitute", func(h history) { h.outages[0].unreplaced, h.outages[0].resumed = true, 376*s }, "recovery"},
		{"a returned replica gives way", func(h history) { returns(h, 50*s); h.outages[0].resumed = 185 * s }, ""},
		{"late after it gave way", func(h history) { returns(h, 50*s); h.outages[0].resumed = 186 * s }, "recovery"},
		{"late beside a returned replica", func(h history) { returns(h, notYet); h.outages[0].resumed = 166 * s }, "recovery"},
		{"a restart loop", func(h history) { h.processes = slices.Repeat(h.processes, 10) }, "restarts"},
		{"Run fails", func(h history) { h.processes[1].failure = "superseded" }, "exits"},
	} {
		// Replica a crashes at 10 s and is listed until 30 s. Replica b recovers at 75 s.
		a, b := &processRecord{name: "a", end: 10 * s}, &processRecord{name: "b", end: notYet}
		resumed := &runRecord{b, 20, 135 * s, notYet}
		h := &recoveryHistory{
			lifecycleHistory: &lifecycleHistory{processes: []*processRecord{a, b}, runs: []*runRecord{{a, 10, s, 10 * s}, resumed}},
			clientRuns:       []*runRecord{{a, 11, s, 60 * s}, {b, 21, 135 * s, 190 * s}},
			reads:            []checkpointRead{{resumed, timedCheckpoint{"A.2", 9 * s}, []timedCheckpoint{{"A", 9 * s}}}},
			recoveries:       []recoveryRecord{{75 * s, "b"}},
			blocks:           []*blockRecord{{"b", "a is dead", 10 * s, 30 * s}},
			outages:          []outageRecord{{healed: 30 * s, resumed: 135 * s, end: 140 * s, lost: true, newClusters: 1, survivors: []*processRecord{b}}},
		}
		tc.edit(h)
		if got := harness.FailedChecks(checkRecovery(h)); !slices.Equal(got, strings.Fields(tc.want)) {
			t.Errorf("%s: failed checks %v, want %q", tc.name, got, tc.want)
		}
	}
}
