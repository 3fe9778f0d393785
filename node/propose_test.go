package node_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// A command whose response was lost is not applied again when it is retried under its request ID.
func TestPropose_WithRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{})
		c.WaitReady()
		leader := c.WaitLeader()
		follower := (leader + 1) % c.Len()
		n, op := c.Node(follower), &fsm.RecordJob{Key: "job", Outcome: fsm.OutcomeSucceeded}
		wantTotal := func(want uint64) {
			t.Helper()
			if job, ok := c.Node(leader).View().Job("job"); !ok || job.Total != want {
				t.Fatalf("got job %+v, want %d runs", job, want)
			}
		}
		if _, err := n.Propose(c.Context(time.Second), op); err != nil {
			t.Fatal(err)
		}
		wantTotal(1)

		c.Net.CutOneWay(c.Host(leader), c.Host(follower))
		_, err := n.Propose(c.Context(100*time.Millisecond), op)
		e, ok := errors.AsType[*fsm.Error](err)
		if !ok || e.Code != fsm.CodeUncertain {
			t.Fatalf("got %v, want ErrUncertain", err)
		}
		id, ok := e.Detail.(node.RequestID)
		if !ok {
			t.Fatalf("got detail %#v, want a RequestID", e.Detail)
		}
		wantTotal(2)

		c.Heal(leader, follower)
		if result, err := n.Propose(c.Context(10*time.Second), op, node.WithRequest(id)); err != nil || result.Code != 0 {
			t.Fatalf("retry: got %v, %v", result, err)
		}
		wantTotal(2)
	})
}
