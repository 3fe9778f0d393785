package api_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node"
)

// replicaNode serves reads of one view, without a running node.
type replicaNode struct {
	api.Node
	view *fsm.View
}

func (n replicaNode) View() *fsm.View        { return n.view }
func (n replicaNode) Metrics() node.Gatherer { return prometheus.NewRegistry() }

func (n replicaNode) Read(context.Context, node.Consistency) (*fsm.View, node.Freshness, error) {
	return n.view, node.Freshness{}, nil
}

// churnedGroup returns a state with a group of 10,000 running workloads, each of which has been
// granted often enough to fill the ledger.
func churnedGroup(b *testing.B) *fsm.View {
	const session = "session-of-the-benchmark"
	state := fsm.NewState()
	apply := func(op fsm.Op) *fsm.Result {
		batch := &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}}
		result := state.Apply(state.View().Revision()+1, 1, batch).Proposals[0].Results[0]
		if err := fsm.ResultErr(result); err != nil {
			b.Fatal(err)
		}
		return result
	}
	apply(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	var specs []fsm.Spec
	var assignments []*fsm.Assignment
	for i := range 10_000 {
		key := fmt.Sprintf("shard-%05d", i)
		specs, assignments = append(specs, fsm.Spec{Key: key}), append(assignments, &fsm.Assignment{Workload: key})
	}
	hash, puts, err := fsm.NewCatalog(specs)
	if err != nil {
		b.Fatal(err)
	}
	for round := range 8 {
		if round > 0 {
			apply(&fsm.CloseSession{SessionId: fmt.Sprint(session, round-1), Reason: fsm.CloseCrashed})
		}
		id, instance := fmt.Sprint(session, round), fmt.Sprint("i", round)
		apply(&fsm.OpenSession{SessionId: id, TtlMs: 10000, NodeId: "n1", InstanceId: instance, Boot: uint64(round + 1), Nonce: "x"})
		for _, put := range puts {
			apply(put)
		}
		apply(&fsm.JoinGroup{Group: "g", SessionId: id, CatalogHash: hash, Embedded: true, Settings: &fsm.GroupSettings{}})
		planner := apply(&fsm.Acquire{Key: fsm.PlannerKey("g"), SessionId: id})
		g, _ := state.View().Group("g")
		apply(&fsm.PlanGroup{Group: "g", Inputs: g.Inputs, PlannerToken: planner.Token, Instances: []string{instance}, Assignments: assignments})
	}
	return state.View()
}

// BenchmarkLists measures the reads that a dashboard repeats.
func BenchmarkLists(b *testing.B) {
	view := churnedGroup(b)
	h := api.Handler(replicaNode{view: view}, api.WithToken("token"))
	for _, path := range []string{
		"history?limit=10000", "history?limit=100", fmt.Sprint("history?limit=100&after=", view.LastToken()-20_000),
		"leases?limit=10000", "groups", "events/recent?limit=100",
	} {
		b.Run(path, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/v1/"+path, nil)
				r.Header.Set("Authorization", "Bearer token")
				if h.ServeHTTP(w, r); w.Code != http.StatusOK {
					b.Fatalf("status %d: %s", w.Code, w.Body)
				}
				b.SetBytes(int64(w.Body.Len()))
			}
		})
	}
}
