package coord_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// Every test in this file runs in a bubble.

// clientGroup is a group of four workloads whose members are clients.
type clientGroup struct {
	t       *testing.T
	w       *coordtest.World
	members []*coordtest.Client
}

func newClientGroup(t *testing.T, w *coordtest.World, host coord.Cluster) *clientGroup {
	p, err := coord.NewPlanner(host)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { equal(t, p.Run(t.Context()), nil, "Run") })
	t.Cleanup(running.Wait)
	do(t, w, &fsm.PutGroup{Group: "g", CatalogHash: putCatalog(t, w, "w1", "w2", "w3", "w4")})
	return &clientGroup{t: t, w: w}
}

// keepJoining adds members for the time d, more often than the planner makes a pass.
func (g *clientGroup) keepJoining(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(7 * time.Millisecond) {
		c := g.w.Client(fmt.Sprint("client", len(g.members)))
		g.members = append(g.members, c)
		do(g.t, g.w, &fsm.JoinGroup{Group: "g", SessionId: c.SessionID(), All: true})
	}
}

// refusing refuses the plans that are proposed before a given time.
type refusing struct {
	*coordtest.Instance
	until time.Time
}

func (r refusing) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if plan, ok := op.(*fsm.PlanGroup); ok && time.Now().Before(r.until) {
		plan.Inputs += 1000
	}
	return r.Instance.Submit(ctx, op)
}

func TestPlanner_AssignsWhileMembersKeepJoining(t *testing.T) {
	for _, refused := range []time.Duration{0, 1100 * time.Millisecond} {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			g := newClientGroup(t, w, refusing{w.Join("a"), time.Now().Add(refused)})
			g.keepJoining(900 * time.Millisecond)
			equal(t, statusOf(w, "g", "w1"), "inactive", "status during the wait")
			g.keepJoining(300 * time.Millisecond)
			equal(t, statusOf(w, "g", "w1"), "active", fmt.Sprint("status after it, with plans refused for ", refused))
		})
	}
}

func TestPlanner_JoinsDoNotDelayTheWorkOfALeavingMember(t *testing.T) {
	for _, releases := range []bool{true, false} {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			g := newClientGroup(t, w, w.Join("a"))
			g.keepJoining(1200 * time.Millisecond)
			l, ok := w.View().Lease("g/w1")
			if !ok {
				t.Fatal("w1 has no owner")
			}
			if releases {
				do(t, w, &fsm.LeaveGroup{Group: "g", SessionId: l.SessionID})
				do(t, w, &fsm.Release{Key: l.Key, Token: l.Token, SessionId: l.SessionID})
			}
			do(t, w, &fsm.CloseSession{SessionId: l.SessionID, Reason: fsm.CloseClosed})
			g.keepJoining(25 * time.Millisecond)
			equal(t, statusOf(w, "g", "w1"), "active", fmt.Sprint("status, with a release: ", releases))
		})
	}
}

// A pass of 40 ms requires a pause of 200 ms. A join waits for its end, but a free workload does not.
func TestPlanner_FreeWorkloadShortensThePause(t *testing.T) {
	bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
		var passes atomic.Int32
		slow := placement.AssignerFunc(func(p placement.Problem) placement.Assignment {
			passes.Add(1)
			time.Sleep(40 * time.Millisecond)
			return placement.Sticky{}.Assign(p)
		})
		newTestGroup(t, w, coord.Group{Name: "g", Workloads: works("w1", "w2"), Assigner: slow}).join("a")
		settle()
		g := clientGroup{t: t, w: w}
		g.keepJoining(time.Millisecond)
		settle()
		passes.Store(0)
		g.keepJoining(100 * time.Millisecond)
		equal(t, passes.Load(), 1, "passes for the joins")
		do(t, w, &fsm.CloseSession{SessionId: g.members[0].SessionID(), Reason: fsm.CloseClosed})
		equal(t, statusOf(w, "g", "w2"), "inactive", "status after its owner left")
		time.Sleep(41 * time.Millisecond)
		equal(t, statusOf(w, "g", "w2"), "active", "status one pass later")
	})
}

// A join during a pass does not void the plan at any state version, but a pin beside it does.
func TestPlanner_JoinDuringEveryPass(t *testing.T) {
	for pins, want := range map[bool]string{false: "active", true: "inactive"} {
		bubble(t, coordtest.Timing{}, func(t *testing.T, w *coordtest.World) {
			g := clientGroup{t: t, w: w}
			disturbed := placement.AssignerFunc(func(p placement.Problem) placement.Assignment {
				if g.keepJoining(time.Millisecond); pins {
					do(t, w, pinOf("w1", g.members[len(g.members)-1].InstanceID()))
				}
				return placement.Sticky{}.Assign(p)
			})
			co, err := coord.NewCoordinator(refusing{Instance: w.Join("a")}, coord.Group{Name: "g", Workloads: works("w1"), Assigner: disturbed},
				func(ctx context.Context, _ coord.Workload, _ *coord.Lease) error {
					<-ctx.Done()
					return nil
				})
			if err != nil {
				t.Fatal(err)
			}
			done := make(chan error)
			go func() { done <- co.Run(t.Context()) }()
			t.Cleanup(func() { <-done })
			time.Sleep(1500 * time.Millisecond)
			equal(t, statusOf(w, "g", "w1"), want, "status")
		})
	}
}
