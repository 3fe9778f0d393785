package fsm_test

import (
	"encoding/hex"
	"math"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

func (l *testLog) workload(key string) fsm.Workload {
	l.t.Helper()
	w, ok := l.group().Workload(key)
	if !ok {
		l.t.Fatalf("no workload %s", key)
	}
	return w
}

// report returns the report of one load under the workload's current token.
func (l *testLog) report(session, workload string, rate float64) *fsm.ReportLoads {
	return &fsm.ReportLoads{Group: "g", SessionId: session, Loads: []*fsm.LoadReport{
		{Workload: workload, Token: l.workload(workload).Lease.Token, Rate: rate, BurstyFor: 900},
	}}
}

// loadsLog has the members a and b, which run w1 and w2. a has reported a load of 2.5.
func loadsLog(t testing.TB) *testLog {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: 16})
	l.put("w1", "w2")
	l.member("a", "b")
	l.plan(l.planner("b"), "w1=i-a", "w2=i-b")
	l.done(l.report("a", "w1", 2.5))
	return l
}

func TestSnapshot_GoldenV16Loads(t *testing.T) {
	golden(t, "snapshot/v16_loads.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, loadsLog(t).state).View()))))
}

func TestLoads_AreFencedAndOutliveTheOwner(t *testing.T) {
	l := loadsLog(t)
	want, inputs := fsm.Load{Rate: 2.5, BurstyFor: 900, Measured: true}, l.group().Inputs
	stale := l.report("a", "w1", 9)
	l.done(l.report("b", "w1", 9))
	if got := l.workload("w1").Load; got != want || l.group().Inputs != inputs {
		t.Errorf("after the report of another member: %+v, and inputs went from %d to %d", got, inputs, l.group().Inputs)
	}
	l.done(&fsm.Release{Key: "g/w1", SessionId: "a", Token: stale.Loads[0].Token})
	l.done(&fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: "i-a"})
	l.done(stale)
	l.done(&fsm.CloseSession{SessionId: "a", Reason: fsm.CloseClosed})
	l.state = reload(t, l.state)
	if got := l.workload("w1").Load; got != want {
		t.Errorf("after a stale report and the end of the owner: %+v", got)
	}
}

func TestLoads_AreForgottenOnlyWithoutAReporter(t *testing.T) {
	l := loadsLog(t)
	l.done(&fsm.JoinGroup{Group: "g", SessionId: "a", All: true, Capacity: 5}) // a new declaration still reports
	l.refused(&fsm.ForgetLoads{Group: "g"}, fsm.ErrWrongState)
	l.done(&fsm.LeaveGroup{Group: "g", SessionId: "a"})
	l.refused(l.report("a", "w1", 1), fsm.ErrWrongState)
	inputs := l.group().Inputs
	l.done(&fsm.ForgetLoads{Group: "g"})
	if g := l.group(); l.workload("w1").Load.Measured || g.LoadsRevision != 0 || g.Inputs == inputs {
		t.Errorf("got %+v in %+v", l.workload("w1").Load, g.GroupHead)
	}
	reload(t, l.state)
}

func TestLoads_AnOwnerCanDeleteOne(t *testing.T) {
	l := loadsLog(t)
	l.done(&fsm.SetVersion{Version: 17})
	l.done(&fsm.Release{Key: "g/w1", SessionId: "a", Token: l.workload("w1").Lease.Token})
	l.done(&fsm.LeaveGroup{Group: "g", SessionId: "a"})
	l.done(&fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: "i-b"})
	l.done(&fsm.ReportLoads{Group: "g", SessionId: "b", Loads: []*fsm.LoadReport{{Workload: "w1", Token: l.workload("w1").Lease.Token, Unknown: true}}})
	l.state = reload(t, l.state)
	if got := l.workload("w1").Load; got != (fsm.Load{}) || l.group().HasReporter() {
		t.Errorf("the load is %+v, or its deletion counts as a measurement", got)
	}
}

func TestLoads_PlannersCheckpointEndsWithTheGroup(t *testing.T) {
	l := newTestLog(t)
	l.done(&fsm.SetVersion{Version: 17})
	l.put("w1")
	l.member("a")
	token := l.planner("a")
	l.done(&fsm.PutCheckpoint{Key: fsm.PlannerKey("g"), Token: token, Sequence: 1, Value: []byte("{}")})
	l.done(&fsm.CloseSession{SessionId: "a", Reason: fsm.CloseClosed})
	l.done(&fsm.DeleteGroup{Group: "g"})
	if c, ok := reload(t, l.state).View().Checkpoint(fsm.PlannerKey("g")); ok {
		t.Errorf("%+v remains", c)
	}
}

func TestLimits_ReportLoads(t *testing.T) {
	report := func(loads ...*fsm.LoadReport) fsm.Op {
		return &fsm.ReportLoads{Group: "g", SessionId: "a", Loads: loads}
	}
	for _, c := range []struct {
		version uint32
		op      fsm.Op
		want    string // in the message, "" = accepted
	}{
		{16, report(), ""},
		{16, report(&fsm.LoadReport{Workload: "w", Token: 1, Rate: fsm.MaxLoad}), ""},
		{15, report(), "the command needs 16"},
		{15, &fsm.ForgetLoads{Group: "g"}, "the command needs 16"},
		{16, report(&fsm.LoadReport{Workload: "w", Token: 1, Rate: -1}), "rate must be between"},
		{16, report(&fsm.LoadReport{Workload: "w", Token: 1, Rate: math.NaN()}), "rate must be between"},
		{16, report(&fsm.LoadReport{Workload: "w", Token: 1, Rate: math.Inf(1)}), "rate must be between"},
		{16, report(&fsm.LoadReport{Workload: "w"}), "token must not be 0"},
		{17, report(&fsm.LoadReport{Workload: "w", Token: 1, Unknown: true}), ""},
		{16, report(&fsm.LoadReport{Workload: "w", Token: 1, Unknown: true}), "the command needs 17"},
		{17, report(&fsm.LoadReport{Workload: "w", Token: 1, Unknown: true, Rate: 1}), "rate must not be set"},
		{16, report(nil), "workload must not be empty"},
		{16, report(make([]*fsm.LoadReport, fsm.MaxWorkloads+1)...), "at most 10000"},
	} {
		if err := fsm.Check(c.op, c.version); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}
