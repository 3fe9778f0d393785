package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/schedulemetrics"
)

var (
	descLastSuccess = prometheus.NewDesc("miw_schedule_last_success_timestamp_seconds",
		"End of the latest successful run of a schedule, or 0 if there is none.", []string{"schedule"}, nil)
	descOutcomes = prometheus.NewDesc("miw_schedule_outcomes_total",
		"Runs of a schedule that succeeded, failed or were lost, and due times that were skipped, in the whole cluster.", []string{"schedule", "outcome"}, nil)
	descRetry = prometheus.NewDesc("miw_schedule_retry_timestamp_seconds",
		"When the failed run of a schedule is to be retried. Absent unless a retry is pending.", []string{"schedule"}, nil)
)

// collectSchedules collects the outcomes of schedules from the replicated state, so they are the
// same on every node and survive restarts.
func (n *Node) collectSchedules(out scrape) {
	for name, s := range schedulemetrics.Exported(n.View()) {
		out.gauge(descLastSuccess, float64(s.LastSuccessAt)/1e9, name)
		if s.FailedRun != nil {
			out.gauge(descRetry, float64(s.RetryAt)/1e9, name)
		}
		for outcome, count := range map[string]uint64{fsm.OutcomeSucceeded: s.Succeeded, fsm.OutcomeFailed: s.Failed, fsm.OutcomeLost: s.Lost, fsm.OutcomeSkipped: s.Skipped} {
			out <- prometheus.MustNewConstMetric(descOutcomes, prometheus.CounterValue, float64(count), name, outcome)
		}
	}
}
