package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/node"
)

// This file checks the state that testdata/generate.go and the additions of each release create.

// fixtureParts name the state in a fixture for where its entries are.
var fixtureParts = []string{"snapshot", "log", "journal"}

// checkContinues checks what the release has stored, and that commands continue from it.
func checkContinues(t *testing.T, n *node.Node, r pastRelease, want []*fsmpb.Record) {
	t.Helper()
	checkReleasedArtifacts(t, n, r)
	if r.hasSchedules() {
		checkReleasedSchedules(t, n.View(), false)
		checkReleasedHolds(t, n)
	}
	if r.hasCheckpoints() {
		checkReleasedCheckpoints(t, n.View())
		checkReleasedSlots(t, n)
	}
	if r.hasClasses() {
		checkReleasedClasses(t, n.View())
		checkReleasedDeletions(t, n.View())
		checkDeletionsRefuseLateWrites(t, n)
	}
	if r.pausesSingletons() {
		checkReleasedReloads(t, n)
		checkReleasedPurposes(t, n.View())
		checkReleasedPauses(t, n.View())
		checkPausesHoldBackGrants(t, n)
	}
	if r.hasCompatiblePlans() {
		checkReleasedPlans(t, n)
	}
	if r.retriesSchedules() {
		checkReleasedRetries(t, n)
		checkReleasedSpread(t, n)
		checkReleasedWorkerCleanup(t, n)
	}
	if r.measuresLoads() {
		checkReleasedLoads(t, n.View())
		checkReleasedZones(t, n.View())
		checkReleasedCrashHold(t, n.View())
		checkReleasedTurns(t, n)
	}

	// Each lease passes to its first waiter, under a token that was never used.
	for _, name := range fixtureParts {
		l, ok := n.View().Lease(name + "-held")
		if !ok {
			t.Fatalf("no lease %s-held", name)
		}
		if _, err := n.Propose(t.Context(), &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID}); err != nil {
			t.Fatal(err)
		}
		used := want[0].GetCluster().TokenCounter
		if next, ok := n.View().Lease(l.Key); !ok || next.Who.Name != name+"-b" || next.Token <= used {
			t.Errorf("%s passed to %+v, want %s-b with a token above %d", l.Key, next, name, used)
		}
	}
}

// checkRecovered checks what a recovery or a restore keeps of the state before it.
func checkRecovered(t *testing.T, n *node.Node, r pastRelease, before *fsm.View) {
	t.Helper()
	checkReleasedArtifacts(t, n, r)
	v, barred := n.View(), 0
	if r.hasSchedules() {
		checkReleasedSchedules(t, v, true)
		checkReleasedHolds(t, n)
		barred = 6 // by the minimum holds
	}
	if r.hasCheckpoints() {
		checkReleasedCheckpoints(t, v)
	}
	if r.hasClasses() {
		checkReleasedClasses(t, v)
		checkReleasedDeletions(t, v)
	}
	if r.pausesSingletons() {
		checkReleasedReloads(t, n)
		checkReleasedPurposes(t, v)
		checkReleasedPauses(t, v)
	}
	if r.retriesSchedules() {
		checkRecoveredRetries(t, v)
	}
	if r.measuresLoads() {
		checkReleasedLoads(t, v)
		checkReleasedZones(t, v)
	}
	if _, ok := v.Group("journal"); !ok || v.Cluster().Generation != 2 || v.LeaseCount() != barred || v.LastToken() <= before.LastToken() {
		t.Errorf("%+v with %d groups, %d leases and last token %d", v.Cluster(), v.GroupCount(), v.LeaseCount(), v.LastToken())
	}
}

// checkReleasedState compares every record that a restart does not change.
func checkReleasedState(t *testing.T, v *fsm.View, want []*fsmpb.Record) {
	t.Helper()
	var snapshot bytes.Buffer
	if err := v.Snapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	got := snapshotRecords(t, snapshot.Bytes())
	now, then := got[0].GetCluster(), want[0].GetCluster()
	if now.ClusterId != then.ClusterId || now.Generation != then.Generation || now.TokenCounter != then.TokenCounter ||
		now.MaxSessionTtlMs != then.MaxSessionTtlMs || now.Version < then.Version || now.LeaderTerm <= then.LeaderTerm {
		t.Errorf("cluster {%v} does not continue {%v}", now, then)
	}
	stable := func(records []*fsmpb.Record) (lines []string) {
		for _, r := range records[1:] {
			perBoot := r.GetClient() != nil || r.GetResult() != nil || r.GetSession().GetOpen().GetNodeId() != ""
			if !perBoot && r.GetJob().GetKey() != uncommittedJob && r.GetEvent().GetRevision() <= then.Revision {
				lines = append(lines, r.String())
			}
		}
		return append(lines, "the end")
	}
	lines := stable(got)
	for i, line := range stable(want) {
		if lines[i] != line {
			t.Fatalf("record %d:\n got %s\nwant %s", i, lines[i], line)
		}
	}
}

// checkReleasedSchedules checks the fixture's schedules. A recovery loses the open run and drops
// the trigger.
func checkReleasedSchedules(t *testing.T, v *fsm.View, recovered bool) {
	t.Helper()
	outcomes, triggeredBy := []string{"skipped", "succeeded", "failed", "started"}, "operator"
	if recovered {
		outcomes[3], triggeredBy = "lost", ""
	}
	for _, name := range fixtureParts {
		job, ok := v.Job("schedules/" + name)
		if !ok || job.Schedule == nil {
			t.Fatalf("no schedule %s", name)
		}
		var got []string
		var due int64
		for run := range job.Recent() {
			got, due = append(got, run.Outcome), run.Scheduled.GetDue()
		}
		if s := job.Schedule; !slices.Equal(got, outcomes) || s.Expression != "@hourly" || s.Zone != "Europe/Paris" || s.Cursor != due ||
			s.Skipped != 2 || s.Succeeded != 1 || s.Failed != 1 || s.TriggeredBy != triggeredBy {
			t.Errorf("schedule %s is {%v} with the runs %q, the last due at %d", name, s, got, due)
		}
	}
}

// checkReleasedHolds checks that the fixture's minimum holds have their time left and refuse a grant.
func checkReleasedHolds(t *testing.T, n *node.Node) {
	t.Helper()
	session, err := n.Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range fixtureParts {
		for key, left := range map[string]time.Duration{name + "-hold": 24 * time.Hour, name + "-barred": 23 * time.Hour} {
			if l, ok := n.View().Lease(key); !ok || l.MinHold != 24*time.Hour || l.HoldLeft() != left {
				t.Errorf("%s is %+v, want %v left of a hold of 24h", key, l, left)
			}
			result, err := n.Propose(t.Context(), &fsm.Acquire{Key: key, SessionId: session})
			if err == nil {
				err = fsm.ResultErr(result)
			}
			if fsm.CodeOf(err) != fsm.CodeLeaseHeld {
				t.Errorf("acquire %s: %v, want it refused as held", key, err)
			}
		}
	}
}

// checkReleasedCheckpoints checks the fixture's checkpoints and its records of work that has run once.
func checkReleasedCheckpoints(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, name := range fixtureParts {
		var got []string
		for c := range v.Checkpoints(name, "") {
			got = append(got, fmt.Sprintf("%s %#v sequence=%d done=%t", c.Key, c.Value, c.Sequence, c.Done))
		}
		want := []string{
			name + "-cursor []byte{0x0, 0xff} sequence=2 done=false",
			name + "-empty []byte{} sequence=1 done=false",
			name + "-once []byte(nil) sequence=0 done=true",
		}
		if !slices.Equal(got, want) {
			t.Errorf("the checkpoints are %q, want %q", got, want)
		}
	}
}

// checkReleasedDeletions checks what is left of the checkpoints that their holders have deleted.
func checkReleasedDeletions(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, name := range fixtureParts {
		prefix := "deletion-" + name
		var got []string
		for c := range v.Checkpoints(prefix, "") {
			got = append(got, fmt.Sprintf("%s %q done=%t", c.Key, c.Value, c.Done))
		}
		if want := []string{prefix + `-done "" done=true`, prefix + `-rewritten "third" done=false`}; !slices.Equal(got, want) {
			t.Errorf("the checkpoints are %q, want %q", got, want)
		}
	}
}

// checkDeletionsRefuseLateWrites repeats the write that preceded a deletion.
func checkDeletionsRefuseLateWrites(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		key := "deletion-" + name + "-gone"
		l, ok := n.View().Lease(key)
		if !ok {
			t.Fatalf("no lease %s", key)
		}
		result, err := n.Propose(t.Context(), &fsm.PutCheckpoint{Key: key, Token: l.Token, Sequence: 1, Value: []byte("first")})
		if err == nil {
			err = fsm.ResultErr(result)
		}
		if fsm.CodeOf(err) != fsm.CodeETagMismatch {
			t.Errorf("write %s: %v, want it refused for its sequence", key, err)
		}
	}
}

// checkReleasedClasses checks that the history tells the fixture's short locks from its other short grants.
func checkReleasedClasses(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, name := range fixtureParts {
		for key, want := range map[string]int{name + "-runner-1": 1, name + "-miw-job-1": 1, name + "-lock": 0} {
			all, work := v.History(fsm.HistoryQuery{Key: key}), v.History(fsm.HistoryQuery{Key: key, OmitLocks: true})
			if len(all) != 1 || len(work) != want {
				t.Errorf("%s has %d grants, and %d without locks, want 1 and %d", key, len(all), len(work), want)
			}
		}
	}
}

// checkReleasedSlots checks the holders of the fixture's slots, and that a released slot passes to the waiter.
func checkReleasedSlots(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		held := func(slot, holder string) *fsm.Lease {
			l, ok := n.View().Lease(name + "-slots#" + slot)
			if !ok || l.Holder != holder || l.Limit() != 2 {
				t.Fatalf("slot %s of %s-slots is %+v, want the holder %s and a limit of 2", slot, name, l, holder)
			}
			return l
		}
		held("0", "first")
		l := held("1", "second")
		if _, err := n.Propose(t.Context(), &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID}); err != nil {
			t.Fatal(err)
		}
		held("1", "third")
	}
}

// mustApply proposes a command, which must not be refused.
func mustApply(t *testing.T, n *node.Node, op fsm.Op) *fsm.Result {
	t.Helper()
	result, err := n.Propose(t.Context(), op)
	if err == nil {
		err = fsm.ResultErr(result)
	}
	if err != nil {
		t.Fatalf("%T{%v}: %v", op, op, err)
	}
	return result
}

// checkReleasedReloads checks the fixture's workers that had failed, and completes the pending load.
func checkReleasedReloads(t *testing.T, n *node.Node) {
	t.Helper()
	const former, changed = "[old] [{KEPT 1} {UNSET 2}] 1 never", "[new] [{KEPT 1} {SET 3}] 2 always"
	check := func(name string, state fsm.WorkerState, settings string) *fsm.Worker {
		t.Helper()
		for w := range n.View().Workers("") {
			if w.Name != name {
				continue
			}
			if got := fmt.Sprintf("%v %v %s %s", w.Args, w.Env, w.Config, w.Restart); w.State != state || got != settings {
				t.Errorf("worker %s is %v with %s, want %v with %s", name, w.State, got, state, settings)
			}
			return w
		}
		t.Fatalf("no worker %s", name)
		return nil
	}
	session, err := n.Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range fixtureParts {
		check(name+"-reloaded", fsm.WorkerRunning, changed)
		check(name+"-stopped", fsm.WorkerStopped, former)
		w := check(name+"-loading", fsm.WorkerLoading, former)
		if _, held := n.View().Lease(fsm.LoadKey(w.ID)); !held { // a recovery has ended it
			mustApply(t, n, &fsm.Acquire{Key: fsm.LoadKey(w.ID), SessionId: session})
		}
		driver, _ := n.View().Lease(fsm.LoadKey(w.ID))
		attempt := mustApply(t, n, &fsm.BeginLoad{WorkerId: w.ID, Token: driver.Token}).Token
		mustApply(t, n, &fsm.FinishLoad{WorkerId: w.ID, Attempt: attempt, Ok: true, Sha256: w.Current.SHA256, Size: w.Current.Size, Tries: 1})
		check(name+"-loading", fsm.WorkerRunning, changed)
	}
}

// checkReleasedPurposes checks that the history tells the fixture's singletons from a slot and a Once.
func checkReleasedPurposes(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, name := range fixtureParts {
		prefix := "purpose-" + name
		for _, key := range []string{prefix + "-singleton", prefix + "-slots"} {
			if err := v.CheckSingleton(key); err != nil {
				t.Errorf("%s: %v, want a singleton", key, err)
			}
		}
		for key, want := range map[string]string{prefix + "-slots#0": "it is a slot", prefix + "-once": "it is a Once"} {
			if err := v.CheckSingleton(key); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want it refused because %s", key, err, want)
			}
		}
	}
}

// checkReleasedPauses checks the pauses of the fixture's singletons.
func checkReleasedPauses(t *testing.T, v *fsm.View) {
	t.Helper()
	var got, want []string
	for key, m := range v.PausedSingletons() {
		got = append(got, fmt.Sprintf("%s by=%s reason=%s expires=%v", key, m.By, m.Reason, m.ExpiresIn))
	}
	for _, name := range slices.Sorted(slices.Values(fixtureParts)) {
		want = append(want, name+"-paused by=operator reason=repair expires=0s", name+"-pausing by=operator reason= expires=1h0m0s")
	}
	if !slices.Equal(got, want) {
		t.Errorf("the pauses are %q, want %q", got, want)
	}
}

// checkPausesHoldBackGrants checks that the holder of a paused singleton is asked to stop, and that
// a waiter gets the key only once it is resumed.
func checkPausesHoldBackGrants(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		check := func(key string, state fsm.LeaseState) {
			t.Helper()
			if l, ok := n.View().Lease(key); !ok || l.State != state || l.Who.Name != name+"-a" {
				t.Errorf("%s is %+v, want it %v by %s-a", key, l, state, name)
			}
		}
		check(name+"-pausing", fsm.Transferring)
		check(name+"-resumed", fsm.Held)
		if l, ok := n.View().Lease(name + "-paused"); ok {
			t.Errorf("%s is granted while it is paused: %+v", l.Key, l)
		}
		mustApply(t, n, &fsm.PauseSingleton{Key: name + "-paused"})
		check(name+"-paused", fsm.Held)
	}
}

// checkReleasedPlans checks that a plan from before a member joined has taken effect, and that
// the group accepts another one for the same inputs.
func checkReleasedPlans(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		g, ok := n.View().Group(name + "-planned")
		planner, held := n.View().Lease(fsm.PlannerKey(name + "-planned"))
		if !ok || !held || g.PlannedInputs != g.Inputs-1 {
			t.Fatalf("group %s-planned is %+v with the planner %+v, want a plan that is one behind its inputs", name, g, planner)
		}
		mustApply(t, n, &fsm.PlanGroup{
			Group: g.Name, Inputs: g.PlannedInputs, PlannerToken: planner.Token,
			Instances: []string{name + "-a"}, Assignments: []*fsmpb.Assignment{{Workload: "second"}},
		})
		for _, workload := range []string{"first", "second"} {
			if l, ok := n.View().Lease(fsm.WorkloadKey(g.Name, workload)); !ok || l.Who.Name != name+"-a" {
				t.Errorf("workload %s of %s is %+v, want it held by %s-a", workload, g.Name, l, name)
			}
		}
	}
}

// checkReleasedRetries checks that a pending retry and a pending repeat run, in that order.
func checkReleasedRetries(t *testing.T, n *node.Node) {
	t.Helper()
	for _, part := range fixtureParts {
		name := part + "-retry"
		job, ok := n.View().Job("schedules/" + name)
		l, held := n.View().Lease("schedules/" + name)
		if !ok || !held {
			t.Fatalf("schedule %s is %+v with the lease %+v", name, job, l)
		}
		s := job.Schedule
		if s.RetryAt == 0 {
			t.Errorf("schedule %s is {%v}, want a pending retry", name, s)
		}
		run := func(kind fsmpb.ClaimKind, due int64) string {
			mustApply(t, n, &fsm.ClaimSchedule{Name: name, Token: l.Token, Kind: kind, Cursor: s.Cursor, Due: due})
			mustApply(t, n, &fsm.RecordJob{Key: l.Key, LeaseKey: l.Key, Token: l.Token, Outcome: fsm.OutcomeSucceeded})
			job, _ := n.View().Job(l.Key)
			runs := slices.Collect(job.Recent())
			last := runs[len(runs)-1].Scheduled
			return fmt.Sprintf("age=%v attempt=%d failures=%d", time.Duration(s.Cursor-last.Due)*time.Second, last.Attempt, last.Failures)
		}
		got := []string{run(fsmpb.ClaimKind_CLAIM_KIND_RETRY, s.Cursor), run(fsmpb.ClaimKind_CLAIM_KIND_TRIGGER, s.TriggeredAt/1e9)}
		if want := []string{"age=0s attempt=3 failures=2", "age=24h0m0s attempt=1 failures=0"}; !slices.Equal(got, want) {
			t.Errorf("schedule %s ran %q, want %q", name, got, want)
		}
	}
}

// checkRecoveredRetries checks that a recovery keeps the failures of a schedule and its retry, and drops its trigger.
func checkRecoveredRetries(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, part := range fixtureParts {
		job, ok := v.Job("schedules/" + part + "-retry")
		if !ok || job.Schedule.Failed != 2 || job.Schedule.FailedRun.GetAttempt() != 2 || job.Schedule.TriggeredDue != 0 {
			t.Errorf("schedule %s-retry is %+v, want two failures and only the retry pending", part, job)
		}
	}
}

// checkReleasedSpread checks that a second failure gives a singleton to the waiter with the least work.
// Being passed over once at state version 15 does not amount to a turn at later versions.
func checkReleasedSpread(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		checkHandover(t, n, name+"-spread", name+"-second", name+"-first", "exit status 1")
	}
}

// checkHandover releases the grant of one session, and checks which session gets the key. A failure may be empty.
func checkHandover(t *testing.T, n *node.Node, key, from, to, failure string) {
	t.Helper()
	held := func(holder string) *fsm.Lease {
		l, ok := n.View().Lease(key)
		if !ok || l.Who.Name != holder {
			t.Fatalf("%s is %+v, want it held by %s", key, l, holder)
		}
		return l
	}
	l := held(from)
	mustApply(t, n, &fsm.Release{Key: key, Token: l.Token, SessionId: l.SessionID, Failure: failure})
	held(to)
}

// checkReleasedWorkerCleanup checks that the checkpoint of a deleted worker ends with its last run.
func checkReleasedWorkerCleanup(t *testing.T, n *node.Node) {
	t.Helper()
	for _, name := range fixtureParts {
		key := fsm.WorkerKey("w" + name + strings.Repeat("d", 26-len(name)))
		l, held := n.View().Lease(key)
		if c, ok := n.View().Checkpoint(key); !held || !ok || string(c.Value) != "last" {
			t.Fatalf("%s has the lease %+v and the checkpoint %+v", key, l, c)
		}
		mustApply(t, n, &fsm.Release{Key: key, Token: l.Token, SessionId: l.SessionID})
		if c, ok := n.View().Checkpoint(key); ok {
			t.Errorf("%s has the checkpoint %+v after its last run", key, c)
		}
	}
}

func checkReleasedArtifacts(t *testing.T, n *node.Node, r pastRelease) {
	t.Helper()
	store, err := artifact.Open(filepath.Join(n.DataDir(), "artifacts"))
	if err != nil {
		t.Fatal(err)
	}
	workers, want := slices.Collect(n.View().Workers("")), 3
	if r.pausesSingletons() {
		want += 9 // those of checkReleasedReloads
	}
	if len(workers) != want {
		t.Fatalf("%d workers, want %d", len(workers), want)
	}
	for _, w := range workers {
		digest, err := artifact.ParseDigest(w.Current.SHA256)
		if err != nil {
			t.Fatal(err)
		}
		if code, err := os.ReadFile(store.Path(digest)); err != nil || string(code) != "#!/bin/sh\necho "+w.Name+"\n" {
			t.Errorf("artifact of worker %s: %q, %v", w.Name, code, err)
		}
	}
}
