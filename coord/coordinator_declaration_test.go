package coord_test

import (
	"context"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// The tests of this file run in a bubble.

func (a *member) update(t *testing.T, g coord.Group) {
	t.Helper()
	if err := a.co.Update(g); err != nil {
		t.Fatal(err)
	}
}

// Ensures that Update starts added workloads, lets removed ones finish although the group
// rebalances immediately, and leaves the others alone.
func TestCoordinator_Update(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("kept", "removed")})
		m.work = finishing(8 * time.Second)
		a := m.join("a")
		settle()
		wantErr(t, a.co.Update(coord.Group{Name: "other", Workloads: works("x")}), fsm.ErrInvalidArgument)
		wantErr(t, a.co.Update(coord.Group{Name: "g", Workloads: works("x", "x")}), fsm.ErrInvalidArgument)
		other, err := coord.NewCoordinator(a.Instance, coord.Group{Name: "other", Workloads: works("x")}, func(context.Context, coord.Workload, *coord.Lease) error { return nil })
		wantErr(t, err, nil)
		wantErr(t, a.co.UpdateFrom(other), fsm.ErrInvalidArgument)
		a.update(t, coord.Group{Name: "g", Workloads: works("kept", "added")})
		settle()
		equal(t, m.watch.running(), "a: added kept removed", "runs during the drain")
		settle()
		equal(t, m.watch.running(), "a: added kept", "runs")
		equal(t, m.starts("kept"), 1, "starts")
		equal(t, statusOf(w, "g", "removed"), "absent", "status")
		m.watch.check(t)
	})
}

// Ensures that a group holds the union of two versions while its members are updated one at a
// time, and exactly the new version afterwards.
func TestCoordinator_RollingUpdate(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Assigner: placement.Primary{}, Workloads: works("kept", "removed")})
		m.work = finishing(time.Second)
		a := m.join("a")
		settle()
		b := m.join("b")
		settle()
		next := settings(m.group, func(g *coord.Group) {
			g.MaxMoves, g.Workloads = 7, []coord.Workload{{Key: "kept", Weight: 3}, {Key: "added"}}
		})
		a.update(t, next)
		settle()
		equal(t, m.watch.running(), "a: added kept | b: removed", "runs with both versions")
		kept, _ := group(t, w, "g").Wanted("kept")
		equal(t, kept.Weight, 3, "weight")
		equal(t, group(t, w, "g").Settings.MaxMoves, 7, "MaxMoves")
		b.update(t, next)
		settle()
		equal(t, m.watch.running(), "a: added kept", "runs")
		equal(t, m.starts("kept"), 1, "starts")
		m.watch.check(t)
	})
}

// Ensures that an update which the cluster does not accept at first disturbs no run, and that
// the latest one takes effect.
func TestCoordinator_UpdateIsRetried(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")})
		a := m.join("a")
		settle()
		a.Fault(func(coordtest.Op) coordtest.Fault { return coordtest.Refuse })
		a.update(t, coord.Group{Name: "g", Workloads: works("w2")})
		settle()
		a.update(t, coord.Group{Name: "g", Workloads: works("w1", "w3")})
		settle()
		equal(t, m.watch.running(), "a: w1", "runs before it is accepted")
		a.Fault(nil)
		time.Sleep(time.Minute)
		equal(t, m.watch.running(), "a: w1 w3", "runs")
		equal(t, m.starts("w1"), 1, "starts")
	})
}

// Ensures that Update sends the difference, and the whole list if the cluster cannot use that.
func TestCoordinator_UpdateSendsTheDifference(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("a", "b", "c", "d", "e")})
		m.work = finishing(time.Second)
		a := m.join("a")
		expect := func(last string, patches, puts int) {
			t.Helper()
			a.update(t, coord.Group{Name: "g", Workloads: works("a", "b", "c", "d", last)})
			settle()
			equal(t, m.watch.running(), "a: a b c d "+last, "runs")
			equal(t, a.Calls(coordtest.Kind(&fsm.PatchCatalog{})), patches, "differences")
			equal(t, a.Calls(coordtest.Kind(&fsm.PutCatalog{})), puts, "whole lists")
		}
		expect("e", 0, 1)
		expect("f", 1, 1)
		a.Fault(func(op coordtest.Op) coordtest.Fault {
			if patch, ok := op.(*fsm.PatchCatalog); ok {
				patch.BaseHash = strings.Repeat("0", 64) // as if it had been discarded
			}
			return coordtest.None
		})
		expect("g", 2, 2)
	})
}

// Ensures that the next run under the same lease gets the updated workload.
func TestCoordinator_UpdateReachesNextRun(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var runs trace
		m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")})
		m.work = func(_ context.Context, _ string, w coord.Workload, _ *coord.Lease) error {
			runs.add("name %q", w.DisplayName)
			return nil
		}
		a := m.join("a")
		settle()
		a.update(t, coord.Group{Name: "g", Workloads: []coord.Workload{{Key: "w1", DisplayName: "new"}}})
		settle()
		all := runs.all()
		equal(t, all[len(all)-1], `name "new"`, "the last run")
	})
}

// Ensures that a Coordinator, which validates the workloads as a whole, reports what Validate does.
func TestCoordinator_UpdateAgreesWithValidate(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		a := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w")}).join("a")
		for _, last := range []coord.Workload{
			{Key: ""},
			{Key: " "},
			{Key: "a"},
			{Key: "c\n"},
			{Key: "c", Weight: -1},
			{Key: "c", Weight: math.NaN()},
			{Key: "c", Weight: math.Inf(1)},
			{Key: "c", DisplayName: "\xff"},
			{Key: "c", Labels: map[string]string{"": "v"}},
		} {
			g := coord.Group{Name: "g", Workloads: append(works("a", "b"), last)}
			if got, want := a.co.Update(g), g.Validate(); got == nil || want == nil || !strings.HasSuffix(got.Error(), want.Error()) {
				t.Errorf("%+v: got %v, want %v", last, got, want)
			}
		}
	})
}
