package coord_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// Ensures that a move does not wait forever for a successor that has already reported an
// earlier preparation.
func TestCoordinator_SuccessorReportsAgain(t *testing.T) {
	for name, tc := range map[string]struct {
		fails    bool // the successor's first Prepare
		prepares int32
	}{
		"its answer is lost": {prepares: 2},
		"it is named again before it has seen its failure": {fails: true, prepares: 3},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
				var prepares, answers atomic.Int32
				m := newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1")}, func(c *coord.CoordinatorConfig) {
					c.Prepare = func(context.Context, coord.Workload) error {
						if prepares.Add(1) == 2 && tc.fails {
							return errBroken
						}
						return nil
					}
				})
				m.join("a")
				settle()
				b := m.join("b")
				settle()
				move := &fsm.MoveWorkload{Group: "g", Workload: "w1", ToInstance: b.InstanceID(), By: "op"}
				b.Fault(func(op coordtest.Op) coordtest.Fault {
					if coordtest.Kind(op) != "Prepared" || answers.Add(1) > 1 {
						return coordtest.None
					}
					if !tc.fails {
						return coordtest.Doubt
					}
					go w.Batch(op, move)
					return coordtest.Drop
				})
				do(t, w, move)
				settle()
				equal(t, m.watch.running(), "b: w1", "runs")
				equal(t, prepares.Load(), tc.prepares, "calls of Prepare")
				m.watch.check(t)
			})
		})
	}
}
