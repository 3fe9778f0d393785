package coord

import (
	"fmt"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/placement"
	"github.com/miwnode/miwnode/fsm"
)

// benchFleet is a state with a group of 10,000 workloads whose members are clients.
type benchFleet struct {
	b        *testing.B
	state    *fsm.State
	revision uint64
	token    uint64 // of the planner lease
	joined   int
	failures failureTracker
}

func newBenchFleet(b *testing.B) *benchFleet {
	f := &benchFleet{b: b, state: fsm.NewState(), failures: make(failureTracker)}
	f.apply(&fsm.InitCluster{ClusterId: "c", Version: fsm.Version})
	specs := make([]fsm.Spec, 10_000)
	for i := range specs {
		specs[i].Key = fmt.Sprint("w", i)
	}
	hash, puts, err := fsm.NewCatalog(specs)
	if err != nil {
		b.Fatal(err)
	}
	for _, put := range puts {
		f.apply(put)
	}
	f.apply(&fsm.PutGroup{Group: "g", CatalogHash: hash})
	f.apply(&fsm.OpenSession{SessionId: "node", InstanceId: "node", NodeId: "n1", Boot: 1, Nonce: "x", TtlMs: 10_000})
	f.token = f.apply(&fsm.Acquire{Key: fsm.PlannerKey("g"), SessionId: "node"}).Token
	return f
}

func (f *benchFleet) apply(op fsm.Op) *fsm.Result {
	f.revision++
	batch := &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(op)}}}}
	r := f.state.Apply(f.revision, 1, batch).Proposals[0].Results[0]
	if err := fsm.ResultErr(r); err != nil {
		f.b.Fatal(err)
	}
	f.state.View()
	return r
}

func benchMember(i int) string { return fmt.Sprintf("client-%032d", i) }

func (f *benchFleet) join(members int, keys ...string) {
	for range members {
		id := benchMember(f.joined)
		f.joined++
		f.apply(&fsm.OpenSession{SessionId: id, InstanceId: id, TtlMs: 10_000})
		f.apply(&fsm.JoinGroup{Group: "g", SessionId: id, All: keys == nil, Keys: keys})
	}
}

// pass does the computation of plannerLoop.plan.
func (f *benchFleet) pass() []*fsm.PlanGroup {
	v := f.state.View()
	g, _ := v.Group("g")
	new(joinDebouncer).settled(g, 0, time.Time{}, 0)
	pi := newPlanInput(v, g, nil)
	f.failures.apply(pi)
	make(probation).apply(pi, time.Time{}, 0)
	moves, _, err := pi.moves(placement.Sticky{}, placement.MoveLimits{})
	if err != nil {
		f.b.Fatal(err)
	}
	return proposals(g, pi, f.token, moves, false)
}

func (f *benchFleet) start(members int) {
	f.join(members)
	for _, part := range f.pass() {
		f.apply(part)
	}
}

// BenchmarkPlanner_Pass measures one planning pass over 10,000 workloads.
func BenchmarkPlanner_Pass(b *testing.B) {
	for _, members := range []int{1000, 5000} {
		run := func(name string, prepare func(*benchFleet)) {
			b.Run(fmt.Sprintf("members=%d/%s", members, name), func(b *testing.B) {
				f := newBenchFleet(b)
				prepare(f)
				b.ReportAllocs()
				for b.Loop() {
					f.pass()
				}
			})
		}
		run("one replaced", func(f *benchFleet) {
			f.start(members)
			f.apply(&fsm.ExpireSession{SessionId: benchMember(0), Term: 1})
			f.join(1)
		})
		run("one lists keys", func(f *benchFleet) { f.start(members); f.join(1, "w1", "w2") })
		run("all unowned", func(f *benchFleet) { f.join(members) })
		run("tenfold growth", func(f *benchFleet) { f.start(members / 10); f.join(members * 9 / 10) })
	}
}

// BenchmarkPlanner_Outage measures the work of the planner and of one replica when 5,000 members
// join, get their workloads and expire.
func BenchmarkPlanner_Outage(b *testing.B) {
	const members = 5000
	f := newBenchFleet(b)
	for b.Loop() {
		f.start(members)
		for i := range members {
			f.apply(&fsm.ExpireSession{SessionId: benchMember(f.joined - 1 - i), Term: 1})
		}
	}
}
