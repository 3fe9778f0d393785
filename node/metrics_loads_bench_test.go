package node

import (
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
)

// BenchmarkCollectLoads has 10,000 workloads in the worst order: each is heavier than all before it.
func BenchmarkCollectLoads(b *testing.B) {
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
	apply(&fsm.OpenSession{SessionId: session, TtlMs: 10000, NodeId: "n1", InstanceId: "i1", Boot: 1, Nonce: "x"})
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
	for _, put := range puts {
		apply(put)
	}
	apply(&fsm.JoinGroup{Group: "g", SessionId: session, CatalogHash: hash, Embedded: true, Settings: &fsm.GroupSettings{}})
	planner := apply(&fsm.Acquire{Key: fsm.PlannerKey("g"), SessionId: session})
	g, _ := state.View().Group("g")
	apply(&fsm.PlanGroup{Group: "g", Inputs: g.Inputs, PlannerToken: planner.Token, Instances: []string{"i1"}, Assignments: assignments})
	report := &fsm.ReportLoads{Group: "g", SessionId: session}
	g, _ = state.View().Group("g")
	for w := range g.Workloads("") {
		report.Loads = append(report.Loads, &fsm.LoadReport{Workload: w.Key, Token: w.Lease.Token, Rate: float64(len(report.Loads))})
	}
	apply(report)
	g, _ = state.View().Group("g")
	b.ReportAllocs()
	for b.Loop() {
		out := metric.Scrape{}
		if collectLoads(out, g); len(out["miw_workload_load"].GetMetric()) != 10 {
			b.Fatalf("the metrics are %v", out)
		}
	}
}
