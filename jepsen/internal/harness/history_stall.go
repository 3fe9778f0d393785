package harness

import (
	"context"
	"time"
)

// FaultStall is a period in which the machine did not schedule this process. The checks treat
// it as a fault on all nodes.
const FaultStall = "machine-stall"

const (
	pulseEvery = 20 * time.Millisecond
	pulseLate  = 300 * time.Millisecond
)

// Pulse records stalls of the machine until ctx is done.
func (r *Recorder) Pulse(ctx context.Context, nodes []string) {
	tick := time.NewTicker(pulseEvery)
	defer tick.Stop()
	for last := r.Now(); ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now := r.Now()
		if now-last > pulseLate {
			r.AddWindow(Window{Fault: FaultStall, Nodes: nodes, From: last, To: now, Text: "the machine stalled for " + (now - last).Round(time.Millisecond).String()})
		}
		last = now
	}
}

// AddWindow records a fault that has already ended.
func (r *Recorder) AddWindow(w Window) {
	r.update(func() { r.h.Windows = append(r.h.Windows, w) })
}
