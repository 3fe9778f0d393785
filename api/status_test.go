package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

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

// statusNode is a node with a fixed status.
type statusNode struct {
	api.Node
	status node.Status
}

func (n statusNode) Status() node.Status { return n.status }

func TestStatus_AutomaticRecovery(t *testing.T) {
	n, at := startReady(t), time.Date(2026, 1, 2, 4, 4, 5, 0, time.FixedZone("", 3600))
	for _, tt := range []struct {
		status node.Status
		want   string
	}{
		{node.Status{}, "<nil> <nil>"},
		{node.Status{RecoveryWait: "a replacement"}, "a replacement <nil>"},
		{node.Status{LastRecovery: node.Recovery{At: at, NodeID: "n3"}}, "<nil> map[at:2026-01-02T03:04:05Z node_id:n3]"},
		{
			node.Status{LastRecovery: node.Recovery{At: at, NodeID: "n3", LastLeaderContact: at.Add(-time.Minute)}},
			"<nil> map[at:2026-01-02T03:04:05Z last_leader_contact:2026-01-02T03:03:05Z node_id:n3]",
		},
	} {
		resp := serve(t, statusNode{n, tt.status}).call("GET", "/v1/status", "").ok(200)
		if got := fmt.Sprintf("%v %v", resp.at("recovery_wait"), resp.at("last_recovery")); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}
