package node

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/miwnode/miwnode/fsm"
)

// scheduleMetrics collects the outcomes of schedules from the replicated state, so they are the
// same on every node and survive restarts.
type scheduleMetrics struct{ n *Node }

var (
	descLastSuccess = prometheus.NewDesc("miw_schedule_last_success_timestamp_seconds",
		"End of the latest successful run of a schedule, or 0 if there is none.", []string{"schedule"}, nil)
	descOutcomes = prometheus.NewDesc("miw_schedule_outcomes_total",
		"Runs of a schedule that succeeded, failed or were lost, and due times that were skipped, in the whole cluster.", []string{"schedule", "outcome"}, nil)
)

// Describe implements prometheus.Collector.
func (scheduleMetrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- descLastSuccess
	ch <- descOutcomes
}

// Collect implements prometheus.Collector.
func (m scheduleMetrics) Collect(ch chan<- prometheus.Metric) {
	prefix := fsm.WorkloadKey(fsm.SchedulesGroup, "")
	for job := range m.n.View().Jobs(prefix, "") {
		name, s := strings.TrimPrefix(job.Key, prefix), job.Schedule
		if s == nil {
			continue
		}
		ch <- prometheus.MustNewConstMetric(descLastSuccess, prometheus.GaugeValue, float64(s.LastSuccessAt)/1e9, name)
		for outcome, count := range map[string]uint64{fsm.OutcomeSucceeded: s.Succeeded, fsm.OutcomeFailed: s.Failed, fsm.OutcomeLost: s.Lost, fsm.OutcomeSkipped: s.Skipped} {
			ch <- prometheus.MustNewConstMetric(descOutcomes, prometheus.CounterValue, float64(count), name, outcome)
		}
	}
}
