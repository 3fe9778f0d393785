package query

import (
	"errors"
	"strings"
	"testing"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func wantOutput(t *testing.T, want string, show func(*cli.App) error) {
	t.Helper()
	var out strings.Builder
	if err := show(&cli.App{Stdout: &out}); err != nil {
		t.Fatal(err)
	}
	if got := "\n" + out.String(); got != want {
		t.Errorf("the output is:%s\nwant:%s", got, want)
	}
}

func TestGroups_ShowsLoadsOnlyIfThereAreAny(t *testing.T) {
	g := wire.Group{
		Members:   []wire.GroupMember{{InstanceID: "i1", NodeID: "n1", Declares: "all", Workloads: 2}},
		Workloads: []wire.GroupWorkload{{Key: "a", Status: "active", Owner: "i1"}, {Key: "b", Status: "active", Owner: "i1"}},
	}
	show := func(a *cli.App) error {
		return errors.Join(showMembers(a, g, namesOf(g)), showWorkloads(a, g, namesOf(g), cli.Paging{}))
	}
	wantOutput(t, `
MEMBER  WORKLOADS  DECLARES  CAPACITY  STATE   ZONE  JOINED  INSTANCE
n1      2          all       -         active  -     -       i1
WORKLOAD  STATUS  OWNER  TOKEN  SINCE  TO  REASON
a         active  n1     -      -      -   -
b         active  n1     -      -      -   -
`, show)
	g.Members[0].Load, g.Workloads[0].Load = new(1234.4), new(1234.4)
	wantOutput(t, `
MEMBER  WORKLOADS  LOAD  DECLARES  CAPACITY  STATE   ZONE  JOINED  INSTANCE
n1      2          1234  all       -         active  -     -       i1
WORKLOAD  STATUS  OWNER  LOAD  TOKEN  SINCE  TO  REASON
a         active  n1     1234  -      -      -   -
b         active  n1     -     -      -      -   -
`, show)
}

func TestPlan_ShowsLoadsOnlyIfThereAreAny(t *testing.T) {
	members := namesOf(wire.Group{Members: []wire.GroupMember{{InstanceID: "i1", NodeID: "n1"}}})
	plan := wire.Plan{Moves: []wire.PlannedMove{{Workload: "a", From: "i1", To: "new-1", Because: "i1 is busier"}}}
	show := func(a *cli.App) error { return showPlan(a, "g", plan, members) }
	wantOutput(t, `
WORKLOAD  FROM  TO     WHEN  REASON
a         n1    new-1  now   n1 is busier
g: 1 workload would move. Nothing was changed.
`, show)
	plan.Moves[0].Load = new(0.25)
	plan.Loads = []wire.PlannedLoad{{InstanceID: "i1", Before: 0.75, After: 0.5}, {InstanceID: "new-1", After: 0.25}}
	wantOutput(t, `
MEMBER  LOAD  AFTER
n1      0.75  0.5
new-1   0     0.25

WORKLOAD  LOAD  FROM  TO     WHEN  REASON
a         0.25  n1    new-1  now   n1 is busier
g: 1 workload would move. Nothing was changed.
`, show)
}
