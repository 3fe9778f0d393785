package node

import (
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/shared/schedulemetrics"
)

var (
	descLastSuccess = metric.Gauge("miw_schedule_last_success_timestamp_seconds",
		"End of the latest successful run of a schedule, or 0 if there is none.", "schedule")
	descOutcomes = metric.Counter("miw_schedule_outcomes_total",
		"Runs of a schedule that succeeded, failed or were lost, and due times that were skipped, in the whole cluster.", "schedule", "outcome")
	descRetry = metric.Gauge("miw_schedule_retry_timestamp_seconds",
		"When the failed run of a schedule is to be retried. Absent unless a retry is pending.", "schedule")
)

// collectSchedules collects the outcomes of schedules from the replicated state, so they are the
// same on every node and survive restarts.
func (n *Node) collectSchedules(out metric.Scrape) {
	// One outcome after another is the order of the output, which leaves little to sort.
	outcomes := [...]string{fsm.OutcomeFailed, fsm.OutcomeLost, fsm.OutcomeSkipped, fsm.OutcomeSucceeded}
	var names []string
	var counts [][len(outcomes)]uint64
	for name, s := range schedulemetrics.Exported(n.View()) {
		out.Add(descLastSuccess, float64(s.LastSuccessAt)/1e9, name)
		if s.FailedRun != nil {
			out.Add(descRetry, float64(s.RetryAt)/1e9, name)
		}
		names, counts = append(names, name), append(counts, [...]uint64{s.Failed, s.Lost, s.Skipped, s.Succeeded})
	}
	for i, outcome := range outcomes {
		for j, name := range names {
			out.Add(descOutcomes, float64(counts[j][i]), name, outcome)
		}
	}
}
