package coord_test

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// why returns the lines of an explanation.
func why(t *testing.T, w *coordtest.World, workload string) (lines []string) {
	t.Helper()
	e, err := coord.Why(w.View(), "g", workload, nil)
	if err != nil {
		t.Fatal(err)
	}
	lines = append(lines, fmt.Sprintf("%s %s>%s", e.Status, e.Owner, e.Successor))
	lines = append(lines, e.Because...)
	for _, j := range e.Instances {
		lines = append(lines, fmt.Sprintf("%s %v: %s", j.InstanceID, j.Can, j.Because))
	}
	number := regexp.MustCompile(`(revision|token) \d+`)
	for i, l := range lines {
		lines[i] = number.ReplaceAllString(strings.ReplaceAll(l, ":1:coordtest", ""), "$1 N")
	}
	return lines
}

// Ensures that a placement is explained in every state of its workload; in a bubble.
func TestWhy(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4"), Rebalance: coord.RebalanceGraceful})
		m.work = finishing(20 * time.Second)
		a, b := m.join("a"), m.join("b")
		settle()
		equalLines(t, why(t, w, "w1"),
			"active a>",
			"a has owned it since revision N, with token N",
			"the assigner sticky leaves it with a, which has 2 workloads",
			"a true: it is the owner; it has 2 workloads",
			"b true: it has 2 workloads")

		do(t, w, pinOf("w1", b.InstanceID()))
		time.Sleep(2 * time.Second)
		equalLines(t, why(t, w, "w1"),
			"transferring a>b",
			"it is moving from a to b (by planner: it is pinned to b): a was asked to stop at revision N and has not released it yet",
			"it is pinned to b by op: big disk",
			"the assigner sticky leaves it with b, which has 2 workloads",
			"a true: it is the owner; it has 2 workloads",
			"b true: it is the named successor; it has 2 workloads")
		time.Sleep(time.Minute)

		if err := w.Cordon(a.InstanceID()); err != nil {
			t.Fatal(err)
		}
		do(t, w, &fsm.SetPause{Group: "g", Workload: "w1", Paused: true, By: "op", Reason: "migration"})
		time.Sleep(time.Minute)
		equalLines(t, why(t, w, "w1"),
			"paused >",
			"it is paused by op: migration",
			"it is pinned to b by op: big disk",
			"its previous owner was b, until revision N (paused)",
			"a false: it is cordoned by test",
			"b false: the workload is paused")

		_, err := coord.Why(w.View(), "g", "nothing", nil)
		wantErr(t, err, fsm.ErrNotFound)
		_, err = coord.Why(w.View(), "nothing", "w1", nil)
		wantErr(t, err, fsm.ErrNotFound)
		if e, err := coord.Why(a.View(), "g", "w2", placement.Sticky{}); err != nil || len(e.Because) == 0 {
			t.Errorf("got %v, %v", e, err)
		}
	})
}

// Ensures that the reason given for an operator's move is reported after the move.
func TestWhy_Moved(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2")})
		_, b := m.join("a"), m.join("b")
		settle()
		do(t, w, &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: b.InstanceID(), By: "op", Reason: "slow disk"})
		time.Sleep(time.Second)
		if lines := why(t, w, "w1"); !slices.Contains(lines, "its previous owner was a, until revision N (moved by op: slow disk)") {
			t.Errorf("got %q", lines)
		}
	})
}

func TestWhy_Unowned(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		do(t, w, &fsm.PutGroup{Group: "g", Settings: &fsm.GroupSettings{}, CatalogHash: putCatalog(t, w, "w1", "w2"), By: "op"})
		equalLines(t, why(t, w, "w1"), "inactive >", "it has no owner: the group has no members")
		x := w.Client("x")
		do(t, w, &fsm.JoinGroup{Group: "g", SessionId: x.SessionID(), Keys: []string{"w2"}})
		equalLines(t, why(t, w, "w1"), "inactive >", "it has no owner: no member is eligible",
			"x:client false: it did not declare it")
		equalLines(t, why(t, w, "w2"), "inactive >", "it has no owner: no instance can plan for the group",
			"the assigner sticky would give it to x:client: it has no owner, and x:client has no workloads", "x:client true: it has no workloads")
	})
}

// Ensures that WhatIf reports the moves and makes none.
func TestWhatIf(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2", "w3", "w4", "w5", "w6")})
		a, b := m.join("a"), m.join("b")
		settle()
		entries := w.Entries()
		show := func(c coord.Change) (lines []string) {
			moves, err := coord.WhatIf(w.View(), "g", c, nil)
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range moves {
				later := ""
				if x.Later {
					later = " (later)"
				}
				lines = append(lines, strings.ReplaceAll(fmt.Sprintf("%s %s>%s %s%s", x.Workload, x.From, x.To, x.Because, later), ":1:coordtest", ""))
			}
			return lines
		}
		equalLines(t, show(coord.Change{}))
		equalLines(t, show(coord.Change{Add: 1}),
			"w5 a>new-1 a has 3 workloads, new-1 has no workloads",
			"w6 b>new-1 b has 3 workloads, new-1 has 1 workload (later)")
		equalLines(t, show(coord.Change{Without: []string{b.InstanceID()}}),
			"w2 b>a b is gone, and a has 3 workloads",
			"w4 b>a b is gone, and a has 4 workloads",
			"w6 b>a b is gone, and a has 5 workloads")
		equalLines(t, show(coord.Change{Without: []string{a.InstanceID()}, Add: 1})[:1],
			"w1 a>new-1 a is gone, and new-1 has no workloads")
		_, err := coord.WhatIf(w.View(), "g", coord.Change{Without: []string{"nobody"}}, nil)
		wantErr(t, err, fsm.ErrInvalidArgument)
		_, err = coord.WhatIf(a.View(), "g", coord.Change{Add: -1}, nil)
		wantErr(t, err, fsm.ErrInvalidArgument)
		equal(t, w.Entries()-entries, 0, "entries")
	})
}

// Ensures that the bar on grants after a recovery is named as the cause; in a bubble.
func TestWhy_Recovered(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		do(t, w, &fsm.PutGroup{Group: "g", Settings: &fsm.GroupSettings{}, CatalogHash: putCatalog(t, w, "w1"), By: "op"})
		var snapshot bytes.Buffer
		if err := w.View().Snapshot(&snapshot); err != nil {
			t.Fatal(err)
		}
		s, err := fsm.ReadSnapshot(&snapshot)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Recover(s.View().Revision()+1, fsm.Recovery{ClusterID: "c2", NodeID: "a"}); err != nil {
			t.Fatal(err)
		}
		e, err := coord.Why(s.View(), "g", "w1", nil)
		if err != nil {
			t.Fatal(err)
		}
		equal(t, e.Because[0], "it has no owner: the cluster was recovered and grants no lease until a leader has served for 1m0s, because former holders may still be running", "first reason")
	})
}

func TestWhy_Backoff(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")}, planning(coord.Planning{Backoff: coord.Backoff{Initial: time.Minute}}))
		m.work = func(context.Context, string, coord.Workload, *coord.Lease) error { return errBroken }
		a := m.join("a")
		settle()
		e, err := coord.Why(w.View(), "g", "w1", nil)
		equal(t, err, nil, "error")
		equal(t, e.Because[0], "it has no owner: the planner, "+a.InstanceID()+", retries it after a delay that grows with each failure", "first reason")
	})
}

func TestWhy_StuckUnderAHeldLease(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")}).join("a")
		settle()
		l, _ := w.View().Lease("g/w1")
		do(t, w, &fsm.RecordStuck{Key: l.Key, Token: l.Token, SessionId: l.SessionID})
		l, _ = w.View().Lease(l.Key)
		e, err := coord.Why(w.View(), "g", "w1", nil)
		equal(t, err, nil, "error")
		if want := fmt.Sprintf("%s reported at revision %d that", a.InstanceID(), l.Stuck.Revision); !strings.HasPrefix(e.Because[0], want) {
			t.Errorf("got %q, want the prefix %q", e.Because[0], want)
		}
	})
}

func TestWhy_FailedSchedule(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		session, key := w.Client("x").SessionID(), fsm.WorkloadKey(fsm.SchedulesGroup, "report")
		do(t, w, &fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: session, CatalogHash: putCatalog(t, w, "report"), Embedded: true, Settings: &fsm.GroupSettings{}})
		do(t, w, &fsm.Acquire{Key: key, SessionId: session})
		l, _ := w.View().Lease(key)
		for _, outcome := range []string{fsm.OutcomeFailed, fsm.OutcomeSucceeded} {
			do(t, w, &fsm.RecordJob{Key: key, Token: l.Token, Outcome: outcome, Detail: "disk full"})
			e, err := coord.Why(w.View(), fsm.SchedulesGroup, "report", nil)
			equal(t, err, nil, "error")
			if slices.Contains(e.Because, "its last run failed on x: disk full") != (outcome == fsm.OutcomeFailed) {
				t.Errorf("after a run that %s: %q", outcome, e.Because)
			}
		}
	})
}
