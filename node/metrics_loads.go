package node

import (
	"slices"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/shared/groupload"
)

// heaviestReported is how many workloads of a group have a series for their load.
const heaviestReported = 10

var (
	// Unowned workloads count, so that an autoscaler sees no drop when a replica fails.
	descGroupLoad    = metric.Gauge("miw_group_load", "Measured load per second of a group's workloads that are not paused.", "group")
	descImbalance    = metric.Gauge("miw_group_imbalance", "Load of a group's busiest member over the mean, among the members that accept work.", "group")
	descWorkloadLoad = metric.Gauge("miw_workload_load", "Measured load per second of the ten heaviest workloads of a group that are not paused.", "group", "workload")
)

// collectLoads collects the measured loads of a group, if it has any.
func collectLoads(out metric.Scrape, g *fsm.Group) {
	sums := groupload.Current(g)
	if sums == nil {
		return
	}
	if ratio, ok := sums.Imbalance(g); ok {
		out.Add(descImbalance, ratio, g.Name)
	}
	total, heaviest := 0.0, make([]fsm.Workload, 0, heaviestReported+1)
	for w := range g.Workloads("") {
		if !w.Load.Measured || w.Pause != nil {
			continue
		}
		total += w.Load.Rate
		at := len(heaviest)
		for at > 0 && heaviest[at-1].Load.Rate < w.Load.Rate {
			at--
		}
		heaviest = slices.Insert(heaviest, at, w)[:min(len(heaviest)+1, heaviestReported)]
	}
	out.Add(descGroupLoad, total, g.Name)
	for _, w := range heaviest {
		out.Add(descWorkloadLoad, w.Load.Rate, g.Name, w.Key)
	}
}
