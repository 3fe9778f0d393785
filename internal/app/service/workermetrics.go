package service

import (
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/base/metric"
)

// workerMetrics counts the worker loads and runs of this node. The node itself exports the
// number of workers in each state.
type workerMetrics struct {
	loads *metric.Histogram
	runs  metric.Counts
}

func newWorkerMetrics() *workerMetrics {
	m := &workerMetrics{
		loads: metric.NewHistogram("miw_worker_load_seconds", "Duration of worker loads on this node, including retries and failed loads.", 0.001, 4, 10),
	}
	for _, outcome := range []string{worker.OutcomeDone, worker.OutcomeFailed, worker.OutcomeStopped} {
		m.runs.Add(outcome, 0) // export the series from the start
	}
	return m
}

var descWorkerRuns = metric.Counter("miw_worker_runs_total", "Worker runs that have finished on this node, by outcome.", "outcome")

func (m *workerMetrics) collect(out metric.Scrape) {
	m.loads.Collect(out)
	m.runs.Collect(out, descWorkerRuns)
}

func (m *workerMetrics) hooks() worker.Hooks {
	return worker.Hooks{
		Loaded:   func(_, _ string, _ *worker.Error, took time.Duration) { m.loads.Observe(took) },
		Returned: func(_, _, outcome string, _ time.Duration) { m.runs.Add(outcome, 1) },
	}
}
