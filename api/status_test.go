package api_test

import (
	"context"
	"testing"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// stateNode is a node whose reads return a state that the test controls.
type stateNode struct {
	api.Node
	state *fsm.State
}

func (n stateNode) Read(context.Context, node.Consistency) (*fsm.View, node.Freshness, error) {
	return n.state.View(), node.Freshness{}, nil
}

func TestStatus_GrantBar(t *testing.T) {
	state := fsm.NewState()
	apply := func(index uint64, op fsm.Op) {
		state.Apply(index, 1, &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}})
	}
	s := serve(t, stateNode{startReady(t), state})
	want := func(when string, bar any) {
		t.Helper()
		if got := s.call("GET", "/v1/status", "").ok(200).at("grant_bar"); got != bar {
			t.Errorf("%s: grant_bar is %v, want %v", when, got, bar)
		}
	}

	apply(1, &fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	want("before the recovery", nil)
	if err := state.Recover(2, fsm.Recovery{ClusterID: "d", NodeID: "n1"}); err != nil {
		t.Fatal(err)
	}
	want("after the recovery", fsm.DefaultMaxSessionTTL.String())
	apply(3, &fsm.ResumeGrants{Term: 1})
	want("after grants resume", nil)
	apply(4, &fsm.BarGrants{BarMs: 1, Reason: "the cluster has lost"})
	if got := s.call("GET", "/v1/status", "").ok(200).at("grant_bar_reason"); got != "the cluster has lost and grants no lease" {
		t.Errorf("grant_bar_reason is %v", got)
	}
}
