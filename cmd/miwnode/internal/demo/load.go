package demo

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/shared/groupload"
)

// demoTenants is the group whose workloads report load.
const demoTenants = "tenants"

// requests returns a channel on which the sample requests of a workload arrive, or nil if it gets none.
func requests(group, workload string) <-chan time.Time {
	switch {
	case group != demoTenants:
		return nil
	case strings.HasSuffix(workload, "-big"):
		return time.Tick(time.Second / 50)
	}
	return time.Tick(time.Second / 5)
}

// loadSummary describes the load of each node as the cluster has measured it. It returns "" until
// every tenant has been measured, because a partial sum would look like an idle node.
func loadSummary(v *fsm.View) string {
	g, ok := v.Group(demoTenants)
	if !ok || g.LoadsRevision == 0 {
		return ""
	}
	for w := range g.Workloads("") {
		if !w.Load.Measured && w.Pause == nil {
			return ""
		}
	}
	sums, byNode := groupload.Current(g), map[string]float64{}
	for _, s := range g.Members() {
		byNode[s.NodeID] = sums[s.InstanceID]
	}
	var parts []string
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		parts = append(parts, node+": "+meter.Format(byNode[node]))
	}
	return strings.Join(parts, "   ")
}
