package main

import (
	"maps"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// This file checks the state that testdata/0.7.0/additions.go creates.

// checkReleasedLoads checks the workloads of a catalog that was stored as a difference, and their loads.
func checkReleasedLoads(t *testing.T, v *fsm.View) {
	t.Helper()
	want := map[string]fsm.Load{
		"added": {}, "unmeasured": {}, "idle": {Measured: true},
		"bursty": {Rate: 0.25, BurstyFor: 600, Measured: true}, "steady": {Rate: 12.5, Measured: true},
	}
	for _, part := range fixtureParts {
		g, ok := v.Group(part + "-loads")
		if !ok {
			t.Fatalf("no group %s-loads", part)
		}
		got := map[string]fsm.Load{}
		for w := range g.Workloads("") {
			got[w.Key] = w.Load
		}
		if !maps.Equal(got, want) {
			t.Errorf("group %s has the loads %v, want %v", g.Name, got, want)
		}
	}
}

// checkReleasedZones checks that a failed run has the zone in which it fell due.
func checkReleasedZones(t *testing.T, v *fsm.View) {
	t.Helper()
	for _, part := range fixtureParts {
		job, ok := v.Job("schedules/" + part + "-zone")
		if !ok || job.Schedule.Zone != "Asia/Tokyo" {
			t.Fatalf("schedule %s-zone is %+v, want the zone Asia/Tokyo", part, job)
		}
		var zones []string
		for run := range job.Recent() {
			zones = append(zones, run.Scheduled.GetZone())
		}
		if len(zones) != 1 || zones[0] != "Europe/Paris" {
			t.Errorf("the runs of %s have the zones %q, want one in Europe/Paris", job.Key, zones)
		}
	}
}

// checkReleasedTurns checks that a singleton goes to the waiter whose turn it is, although it has more work.
func checkReleasedTurns(t *testing.T, n *node.Node) {
	t.Helper()
	for _, part := range fixtureParts {
		checkHandover(t, n, part+"-turns", part+"-next", part+"-busy", "")
	}
}

// checkReleasedCrashHold checks that the workload which has killed three nodes is held back.
func checkReleasedCrashHold(t *testing.T, v *fsm.View) {
	t.Helper()
	if search := v.CrashSearch(); search == nil || search.Culprit != "crashing/culprit" || search.Deaths != 3 || search.NodeID != "victim-c" {
		t.Errorf("the search is %+v, want crashing/culprit after three deaths, the last on victim-c", search)
	}
	g, ok := v.Group("crashing")
	if !ok {
		t.Fatal("no group crashing")
	}
	if w, ok := g.Workload("culprit"); !ok || w.CrashHold() == nil {
		t.Errorf("the workload is %+v, want it held back", w)
	}
}
