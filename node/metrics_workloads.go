package node

import (
	"maps"
	"strings"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

var (
	descWorkloads = metric.Gauge("miw_workloads", "Workloads of a group by status.", "group", "status")
	// The status "failed" lasts only until the next retry, so a scrape sees it by chance.
	descFailing = metric.Gauge("miw_workloads_failing",
		"Workloads of a group that are not paused, and have failed with no healthy run since.", "group")
	descCrashHold = metric.Gauge("miw_workload_held", "1 for a workload that is held back because it kills its process. Other workloads have no series.", "key")
	descPaused    = metric.Gauge("miw_singletons_paused", "Singletons that an operator has paused.")
)

// collectWorkloads counts the paused singletons and the workloads of each group. The number of
// series does not grow with the number of workloads.
func (n *Node) collectWorkloads(out metric.Scrape) {
	view := n.View()
	out.Add(descPaused, float64(len(maps.Collect(view.PausedSingletons()))))
	for g := range view.Groups() {
		counts, failing := map[fsm.WorkloadStatus]int{}, 0
		for w := range g.Workloads("") {
			counts[w.Status]++
			if w.Failure != nil && w.Pause == nil {
				failing++
			}
			if attention.CrashHold(view, &w) != "" {
				out.Add(descCrashHold, 1, w.LeaseKey)
			}
		}
		for s := fsm.StatusInactive; s <= fsm.StatusFailed; s++ {
			out.Add(descWorkloads, float64(counts[s]), g.Name, s.String())
		}
		out.Add(descFailing, float64(failing), g.Name)
		collectLoads(out, g)
	}
}

// isWorkload reports whether key is the lease key of a workload that its group wants.
func isWorkload(view *fsm.View, key string) bool {
	group, workload, _ := strings.Cut(key, "/")
	g, ok := view.Group(group)
	if ok {
		_, ok = g.Wanted(workload)
	}
	return ok
}
