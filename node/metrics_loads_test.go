package node_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// gaugesOf returns the series of a gauge, by their label values.
func gaugesOf(t *testing.T, n *node.Node, name string) map[string]float64 {
	t.Helper()
	families, err := n.Metrics().Gather()
	if err != nil {
		t.Fatal(err)
	}
	series := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			var values []string
			for _, l := range m.Label {
				values = append(values, l.GetValue())
			}
			if f.GetName() == name {
				series[strings.Join(values, " ")] = m.GetGauge().GetValue()
			}
		}
	}
	return series
}

func wantGauges(t *testing.T, n *node.Node, name string, want map[string]float64) {
	t.Helper()
	if got := gaugesOf(t, n, name); !maps.Equal(got, want) {
		t.Fatalf("%s is %v, want %v", name, got, want)
	}
}

// joinTenants runs the group "tenants" on node i, until that stops.
func joinTenants(t *testing.T, c *nodetest.Cluster, i int, keys ...string) {
	t.Helper()
	group := coord.Group{Name: "tenants"}
	for _, key := range keys {
		group.Workloads = append(group.Workloads, coord.Workload{Key: key})
	}
	member, err := coord.NewCoordinator(c.Node(i), group, func(ctx context.Context, _ coord.Workload, l *coord.Lease) error {
		select {
		case <-ctx.Done():
		case <-l.Draining():
		}
		return nil
	}, func(cfg *coord.CoordinatorConfig) { cfg.Stuck.WhenLost = coord.PolicyReport })
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := c.Done(i)
	go func() {
		<-done
		cancel()
	}()
	go func() { _ = member.Run(ctx) }()
}

func mustApply(t *testing.T, n *node.Node, op fsm.Op) {
	t.Helper()
	if res, err := n.Submit(t.Context(), op); err != nil || fsm.ResultErr(res) != nil {
		t.Fatalf("%T: %v, %v", op, err, fsm.ResultErr(res))
	}
}

func TestMetrics_Loads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{})
		c.WaitReady()
		// Each node declares its own keys, so nothing can move.
		loads := []map[string]float64{
			{"a": 1, "b": 2, "c": 3, "d": 4, "e": 5, "f": 6, "g": 7, "h": 8, "i": 9, "j": 10, `"k"\`: 35},
			{"l": 30, "m": 0},
			{"n": 0},
		}
		for i, rates := range loads {
			joinTenants(t, c, i, slices.Sorted(maps.Keys(rates))...)
		}
		time.Sleep(15 * time.Second)
		n := c.Node(c.Leader())
		for _, name := range []string{"miw_group_load", "miw_group_imbalance", "miw_workload_load"} {
			wantGauges(t, n, name, nil)
		}

		report := func(i int) {
			for key, rate := range loads[i] {
				l, _ := n.View().Lease("tenants/" + key)
				mustApply(t, n, &fsm.ReportLoads{Group: "tenants", SessionId: l.SessionID, Loads: []*fsm.LoadReport{{Workload: key, Token: l.Token, Rate: rate}}})
			}
		}
		report(2)
		wantGauges(t, n, "miw_group_imbalance", map[string]float64{"tenants": 1})
		wantGauges(t, n, "miw_workload_load", map[string]float64{"tenants n": 0})

		report(0)
		report(1)
		wantGauges(t, n, "miw_group_load", map[string]float64{"tenants": 120})
		wantGauges(t, n, "miw_group_imbalance", map[string]float64{"tenants": 2.25})
		heaviest := map[string]float64{
			`tenants "k"\`: 35, "tenants l": 30, "tenants j": 10, "tenants i": 9, "tenants h": 8,
			"tenants g": 7, "tenants f": 6, "tenants e": 5, "tenants d": 4, "tenants c": 3,
		}
		wantGauges(t, n, "miw_workload_load", heaviest)

		mustApply(t, n, &fsm.MarkInstance{InstanceId: c.Node(0).InstanceID(), Mark: fsm.MarkCordon})
		wantGauges(t, n, "miw_group_imbalance", map[string]float64{"tenants": 2})

		mustApply(t, n, &fsm.SetPause{Group: "tenants", Workload: "j", Paused: true})
		delete(heaviest, "tenants j")
		heaviest["tenants b"] = 2
		wantGauges(t, n, "miw_workload_load", heaviest)

		// The load of a workload without an owner still needs a replica.
		mustApply(t, n, &fsm.MarkInstance{InstanceId: c.Node(1).InstanceID(), Mark: fsm.MarkDrain})
		mustApply(t, n, &fsm.MarkInstance{InstanceId: c.Node(2).InstanceID(), Mark: fsm.MarkDrain})
		time.Sleep(5 * time.Second)
		wantGauges(t, n, "miw_group_load", map[string]float64{"tenants": 110})
		wantGauges(t, n, "miw_group_imbalance", nil)
	})
}
