package server

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/base/meter"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/guard"
)

// cpuInterval is short enough that each sample of a lease's load has a reading.
const cpuInterval = meter.Interval / 2

// idleCPU is the least that a reading counts for. A stray clock tick would otherwise make one of
// many idle commands the heaviest, and move the others away from it.
const idleCPU = cpuInterval / 1000

// cpuLoad adds the CPU seconds of a workload's commands to the load of its lease.
type cpuLoad struct {
	lease   *coord.Lease
	enabled *atomic.Bool // a reload can change it while a command runs
}

// measure follows p until it is done.
func (c *cpuLoad) measure(p *guard.Process, log *slog.Logger) {
	var readings cpuReadings
	for failures, done := 0, false; !done; {
		select {
		case <-p.Done():
			done = true
		case <-time.After(syncutil.UntilTick(cpuInterval)):
		}
		if !c.enabled.Load() {
			readings.skipped = true
		} else if total, err := p.CPUTime(); err == nil {
			c.lease.AddLoad(max(readings.add(total), idleCPU).Seconds())
		} else if failures++; failures == 2 { // one reading can fail as the command exits
			log.Warn("cannot measure the command's CPU time, so it counts as an average workload: run it as the node's user, or mount /proc without hidepid", "error", err)
		}
	}
}

// cpuReadings turns the results of Process.CPUTime into increments. A result can be too low once, or
// lose the time of a process for good. Only the second kind lasts for two readings.
type cpuReadings struct {
	last, beforeLast time.Duration
	skipped          bool // the next reading includes time that was not to be measured
}

func (r *cpuReadings) add(total time.Duration) (used time.Duration) {
	if !r.skipped {
		used = max(0, total-max(r.last, r.beforeLast))
	}
	*r = cpuReadings{last: total, beforeLast: r.last}
	return used
}
