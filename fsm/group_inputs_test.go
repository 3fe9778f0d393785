package fsm_test

import (
	"encoding/hex"
	"fmt"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// compatiblePlansLog sets every field that state version 14 added to snapshots.
func compatiblePlansLog(t *testing.T) *testLog {
	l := classesLog(t)
	l.done(&fsm.SetVersion{Version: 14})
	l.done(&fsm.PutGroup{Group: "growing", CatalogHash: l.catalog("x")})
	l.done(&fsm.JoinGroup{Group: "growing", SessionId: "app", All: true})
	l.create("changed", false)
	l.finish("changed", true)
	l.done(&fsm.ReloadWorker{WorkerId: workerID("changed"), Settings: &fsmpb.WorkerSettingsChange{
		SetArgs: true, Args: []string{"-v"}, Env: fsm.LabelsOf(map[string]string{"A": "1"}), SetConfig: true, Config: []byte("{}"), Restart: fsm.RestartAlways,
	}})
	return l
}

func TestSnapshot_GoldenV14(t *testing.T) {
	l := compatiblePlansLog(t)
	golden(t, "snapshot/v14.golden", []byte(hex.Dump(snapshotBytes(t, reload(t, l.state).View()))))
}

// catalogWith stores the workloads of g, without the one named drop and with add, and returns the hash.
func (l *testLog) catalogWith(drop string, add ...fsm.Spec) string {
	for w := range l.group().Workloads("") {
		if w.Key != drop {
			add = append(add, *w.Spec)
		}
	}
	hash, puts, err := fsm.NewCatalog(add)
	if err != nil {
		l.t.Fatal(err)
	}
	l.done(puts[0])
	return hash
}

// plannedGroup returns a group in which a runs x, and a plan that has not been applied.
func plannedGroup(t *testing.T, version uint32) (*testLog, *fsm.PlanGroup) {
	l := appLog(t, version)
	l.put("x", "y", "z")
	l.member("a", "b", "c", "d")
	planner := l.planner("a")
	l.plan(planner, "x=i-a")
	return l, l.planOp(planner, "x=i-b", "y=i-a", "z=i-b")
}

// For every sequence of up to three changes, a plan is accepted exactly if all were compatible. The
// wanted workloads then have the owners and successors that they would have if the plan had come first.
// A replica that restores a snapshot after every change agrees.
func TestPlan_AfterChanges(t *testing.T) {
	put := func(drop string, add ...fsm.Spec) func(*testLog) {
		return func(l *testLog) {
			l.done(&fsm.PutGroup{Group: "g", CatalogHash: l.catalogWith(drop, add...), Settings: &fsm.GroupSettings{MaxMoves: uint32(l.group().Settings.MaxMoves)}})
		}
	}
	do := func(op fsm.Op) func(*testLog) { return func(l *testLog) { l.done(op) } }
	changes := []struct {
		name       string
		compatible bool
		apply      func(*testLog)
	}{
		{"join", true, func(l *testLog) { l.member("e") }},
		{"join with a workload", true, func(l *testLog) {
			l.done(&fsm.JoinGroup{Group: "g", SessionId: "app", CatalogHash: l.catalog("own", "z")})
		}},
		{"add", true, put("", fsm.Spec{Key: "new"})},
		{"remove a held workload", true, put("x")},
		{"replace a free workload", true, put("y", fsm.Spec{Key: "other"})},
		{"weight", false, put("z", fsm.Spec{Key: "z", Weight: 2})},
		{"label", false, put("z", fsm.Spec{Key: "z", Labels: []fsm.Label{{Key: "disk", Value: "ssd"}}})},
		{"settings", false, func(l *testLog) {
			l.done(&fsm.PutGroup{Group: "g", CatalogHash: l.group().CatalogHash, Settings: &fsm.GroupSettings{MaxMoves: 7}})
		}},
		{"capacity", false, do(&fsm.JoinGroup{Group: "g", SessionId: "b", All: true, Embedded: true, Capacity: 1})},
		{"leave", false, do(&fsm.LeaveGroup{Group: "g", SessionId: "c"})},
		{"drain", false, do(&fsm.MarkInstance{InstanceId: "i-d", Mark: fsm.MarkDrain})},
		{"pin", false, do(&fsm.SetPin{Group: "g", Workload: "z", InstanceId: "i-a"})},
		{"pause", false, do(&fsm.SetPause{Group: "g", Workload: "z", Paused: true})},
	}
	owners := func(l *testLog) (rows []string) {
		for w := range l.group().Workloads("") {
			if w.Lease != nil {
				rows = append(rows, fmt.Sprint(w.Key, " ", w.Status, " ", w.Lease.Who.InstanceID, " ", w.Successor()))
			}
		}
		return rows
	}
	var visit func(version uint32, depth int, sequence []int)
	visit = func(version uint32, depth int, sequence []int) {
		late, plan := plannedGroup(t, version)
		restored, _ := plannedGroup(t, version)
		first, _ := plannedGroup(t, version)
		first.done(plan)
		name, valid := fmt.Sprint("version ", version), true
		for _, i := range sequence {
			name, valid = name+", "+changes[i].name, valid && changes[i].compatible && version >= 14
			for _, l := range []*testLog{late, restored, first} {
				changes[i].apply(l)
			}
			restored.state = reload(t, restored.state)
		}
		if err := fsm.ResultErr(late.do(plan)); (err == nil) != valid {
			t.Fatalf("%s: got %v, want valid = %v", name, err, valid)
		}
		if restored.do(plan); restored.state.View().Hash() != late.state.View().Hash() {
			t.Fatalf("%s: the restored replica differs", name)
		}
		if valid {
			equalLines(t, name, owners(late), owners(first))
		}
		if g := late.group(); len(sequence) > 0 && g.PlannedInputs >= g.Inputs {
			t.Fatalf("%s: no further plan is due", name)
		}
		if _, wanted := late.group().Wanted("y"); !wanted {
			if _, held := late.state.View().Lease("g/y"); held {
				t.Fatalf("%s: a removed workload was granted", name)
			}
		}
		for i := range changes {
			if len(sequence) < depth && !slices.Contains(sequence, i) {
				visit(version, depth, append(sequence, i))
			}
		}
	}
	visit(13, 1, nil)
	if testing.Short() {
		visit(14, 2, nil)
	} else {
		visit(14, 3, nil)
	}
}

func TestPlan_AcrossTheRaiseToVersion14(t *testing.T) {
	l, outdated := plannedGroup(t, 12)
	l.member("e")
	current := l.planOp(outdated.PlannerToken, "y=i-e")
	l.done(&fsm.SetVersion{Version: 14})
	l.member("f")
	l.refused(outdated, fsm.ErrWrongState)
	l.done(current)
}

// A plan whose proposal timed out can still arrive. It must not undo a newer one.
func TestPlan_OvertakenByANewerPlan(t *testing.T) {
	l, delayed := plannedGroup(t, 14)
	l.member("e")
	part, rest := l.planOp(delayed.PlannerToken, "y=i-e"), l.planOp(delayed.PlannerToken, "z=i-e")
	part.More = true
	l.member("f")
	l.done(part)
	l.refused(delayed, fsm.ErrWrongState)
	l.done(rest)
	delayed.Inputs = l.group().Inputs + 1
	l.refused(delayed, fsm.ErrWrongState)
}

// A workload that returns while its owner is stopping gets a successor, and no second grant.
func TestPlan_WorkloadRemovedAndAddedAgain(t *testing.T) {
	l, plan := plannedGroup(t, 14)
	l.put("z")
	l.put("x", "y", "z")
	l.done(plan)
	equalLines(t, "workloads", []string{l.row("x"), l.row("y")}, []string{
		"transferring i-a token=" + tokenString(token(2)) + " by=planner to=i-b", "active i-a token=" + tokenString(token(3)),
	})
}

func TestPlan_AfterAMembersCatalog(t *testing.T) {
	l := appLog(t, 14)
	declare := func(session, hash string) {
		l.done(&fsm.JoinGroup{Group: "g", SessionId: session, CatalogHash: hash, Embedded: true, Settings: &fsm.GroupSettings{}})
	}
	l.open("b")
	declare("app", l.catalog("x", "y"))
	plan := l.planOp(l.planner("app"), "x=i-app", "y=i-app")
	declare("app", l.catalog("x", "z"))
	if n := l.done(plan).Total; n != 1 {
		t.Errorf("%d grants, want 1", n)
	}
	declare("b", l.catalogWith("x", fsm.Spec{Key: "x", Weight: 5})) // the newest catalog wins
	l.refused(plan, fsm.ErrWrongState)
}
