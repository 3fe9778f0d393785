package api_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// reportLoads stores loads, as the owners of the workloads would.
func (g *groupFixture) reportLoads(rates map[string]float64) {
	g.t.Helper()
	for key, rate := range rates {
		l, _ := g.node.View().Lease("shards/" + key)
		op := &fsm.ReportLoads{Group: "shards", SessionId: l.SessionID, Loads: []*fsm.LoadReport{{Workload: key, Token: l.Token, Rate: rate}}}
		if res, err := g.node.Propose(g.t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
			g.t.Fatalf("report: %v, %v", fsm.ResultErr(res), err)
		}
	}
}

// wantFields compares fields with their JSON text. "<nil>" stands for an absent field.
func (a *response) wantFields(want map[string]string) {
	a.t.Helper()
	for path, text := range want {
		if got := fmt.Sprint(a.at(path)); got != text {
			a.t.Errorf("%s: %s is %s, want %s: %s", a.call, path, got, text, a.raw)
		}
	}
}

func TestGroup_Loads(t *testing.T) {
	g := newGroupFixture(t, `{"workloads": [{"key": "a"}, {"key": "b"}, {"key": "idle"}, {"key": "new"}]}`)
	g.plan(g.instance, "a", "b", "idle", "new")
	_, other := g.member("other")
	for _, a := range []*response{g.call("GET", "/v1/groups/shards", ""), g.call("POST", "/v1/groups/shards/plan", `{"add": 1}`)} {
		if raw := string(a.ok(200).raw); strings.Contains(raw, `"load`) {
			t.Errorf("a group without loads has %s", raw)
		}
	}

	g.reportLoads(map[string]float64{"a": 30, "b": 2.5, "idle": 0})
	g.call("GET", "/v1/groups/shards", "").ok(200).wantFields(map[string]string{
		"workloads.0.load": "30", "workloads.1.load": "2.5", "workloads.2.load": "0", "workloads.3.load": "<nil>",
		"members.0.load": "32.5", "members.1.load": "0",
	})
	// A member's load also covers the workloads of other pages.
	g.call("GET", "/v1/groups/shards?limit=1", "").ok(200).wantFields(map[string]string{"members.0.load": "32.5"})

	without := fmt.Sprintf(`{"without": [%q, %q], "add": 1}`, g.instance, other)
	plan, moved := g.call("POST", "/v1/groups/shards/plan", without).ok(200), map[string]string{}
	for i := range plan.count("moves") {
		moved[plan.text(fmt.Sprintf("moves.%d.workload", i))] = fmt.Sprint(plan.at(fmt.Sprintf("moves.%d.load", i)))
	}
	if want := map[string]string{"a": "30", "b": "2.5", "idle": "0", "new": "<nil>"}; !maps.Equal(moved, want) {
		t.Errorf("the moves have the loads %v, want %v", moved, want)
	}
	plan.wantFields(map[string]string{
		"loads.0.instance_id": g.instance, "loads.0.before": "32.5", "loads.0.after": "0",
		"loads.1.instance_id": other, "loads.1.before": "0", "loads.1.after": "0",
		"loads.2.instance_id": "new-1", "loads.2.before": "0", "loads.2.after": "32.5",
	})

	// Transfers under way are not moves of the plan, but their load leaves the owner.
	g.call("POST", "/v1/groups/shards/move", fmt.Sprintf(`{"workload": "a", "to": %q}`, other)).ok(202)
	g.call("POST", "/v1/groups/shards/pause", `{"workload": "b"}`).ok(202)
	g.call("POST", "/v1/groups/shards/plan", `{}`).ok(200).wantFields(map[string]string{
		"loads.0.before": "32.5", "loads.0.after": "0", "loads.1.before": "0", "loads.1.after": "30",
	})
}
