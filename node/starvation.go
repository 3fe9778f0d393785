package node

import (
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
)

// raftTimeout returns Timing.RaftTimeout, stretched while this process or its peers are slow.
func (n *Node) raftTimeout() time.Duration { return n.latency.Stretch(n.cfg.Timing.RaftTimeout) }

// cpuWarnings reports that the process is short of CPU, well before that costs a lease.
func (n *Node) cpuWarnings() []string {
	delay := n.latency.SchedulingDelay()
	if delay < max(n.cfg.Timing.SessionTTL, DefaultSessionTTL)/40 {
		return nil
	}
	return []string{fmt.Sprintf("this process is short of CPU: its goroutines wait up to %v to run, which slows the node and can cost its leases; "+
		"raise the CPU limit, limit the application's concurrency, or raise --session-ttl", delay.Round(10*time.Millisecond))}
}

// watchCPU measures the scheduling delay, and logs when the process is short of CPU.
func (n *Node) watchCPU(ctx context.Context) error {
	limiter, logged := &loglimit.Limiter{Interval: time.Minute}, false
	n.latency.Run(ctx, func() {
		if warnings := n.cpuWarnings(); warnings != nil && limiter.Allow("") {
			logged = true
			n.log.Warn(warnings[0])
		} else if warnings == nil && logged {
			logged = false
			n.log.Info("this process is no longer short of CPU")
		}
	})
	return nil
}
