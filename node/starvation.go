package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/runqueue"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

const (
	// delayReportInterval is how often a node repeats a scheduling delay that has not grown.
	delayReportInterval = 2 * time.Second
	// delayReportMemory is how long a peer counts as short of CPU after its last report.
	delayReportMemory = 5 * delayReportInterval
	// memberReportInterval is how often a leader reports the delay of its slowest member.
	memberReportInterval = 4 * time.Second
	// minReportedDelay is the delay up to which a successor can connect to a member without a report.
	minReportedDelay = 400 * time.Millisecond
)

// delayReport is the scheduling delay that a node has reported.
type delayReport struct {
	nodeID string
	delay  time.Duration
	at     time.Time
}

// raftTimeout returns Timing.RaftTimeout, stretched while this process or its peers are slow.
func (n *Node) raftTimeout() time.Duration { return n.latency.Stretch(n.cfg.Timing.RaftTimeout) }

// shortOfCPU reports whether a scheduling delay deserves a warning. That is well before it costs a lease.
func (n *Node) shortOfCPU(delay time.Duration) bool {
	return delay >= max(n.cfg.Timing.SessionTTL, DefaultSessionTTL)/40
}

func cpuWarning(who string, delay time.Duration) string {
	return fmt.Sprintf("%s is short of CPU: its goroutines wait up to %v to run, which slows the cluster and can cost leases; "+
		"raise the CPU limit, limit the application's concurrency, or raise --session-ttl", who, delay.Round(10*time.Millisecond))
}

// cpuWarnings reports that this process is short of CPU, or else that a voter is.
func (n *Node) cpuWarnings() []string {
	if delay := n.latency.SchedulingDelay(); n.shortOfCPU(delay) {
		return []string{cpuWarning("this process", delay)}
	}
	if r := n.starvedVoter.Load(); r != nil && time.Since(r.at) < delayReportMemory {
		return []string{cpuWarning("node "+r.nodeID, r.delay)}
	}
	return nil
}

// watchCPU measures the scheduling delay. While that is long, it tells the peers and the log.
func (n *Node) watchCPU(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	changed := make(chan struct{}, 1)
	wg.Go(func() { n.latency.Run(ctx, func() { syncutil.Notify(changed) }) })
	limiter, logged := &loglimit.Limiter{Interval: time.Minute}, false
	for sent := (delayReport{}); ; {
		var growing <-chan time.Time // a measurement takes as long as the delay
		if runqueue.Long() {
			growing = time.After(max(100*time.Millisecond, n.latency.SchedulingDelay()))
		}
		select {
		case <-changed:
		case <-growing:
		case <-ctx.Done():
			return nil
		}
		if delay := n.latency.SchedulingDelay(); n.shortOfCPU(delay) && limiter.Allow("") {
			logged = true
			n.log.Warn(cpuWarning("this process", delay))
		} else if !n.shortOfCPU(delay) && logged {
			logged = false
			n.log.Info("this process is no longer short of CPU")
		}
		delay := n.latency.MaxSchedulingDelay()
		if n.latency.ExtraFor(delay) > 0 && (delay > sent.delay*3/2 || time.Since(sent.at) >= delayReportInterval) {
			sent = delayReport{delay: delay, at: time.Now()}
			n.reportDelay(ctx, &wg, &nodepb.ReportDelayRequest{DelayMs: uint32(delay.Milliseconds())})
		}
	}
}

// memberDelays returns the recent delays of slow members; see nodepb.Peer.
func (n *Node) memberDelays() map[uint32]uint32 {
	delays := make(map[uint32]uint32)
	for delay, remaining := range n.latency.Remembered() {
		ms := uint32(delay.Milliseconds())
		delays[ms] = max(delays[ms], uint32(remaining.Milliseconds()))
	}
	return delays
}

// rememberDelays records a peer's result of memberDelays.
func (n *Node) rememberDelays(delays map[uint32]uint32) {
	for delay, remaining := range delays {
		n.latency.Remember(time.Duration(delay)*time.Millisecond, time.Duration(remaining)*time.Millisecond)
	}
}

// reportMemberDelay periodically sends the delays of slow members from the leader to all members.
// Only the leader measures them all. If it crashes, its successor needs them for its dial timeouts.
func (n *Node) reportMemberDelay(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for syncutil.Sleep(ctx, syncutil.UntilTick(memberReportInterval)) == nil {
		if _, leads := n.raft.Leading(); leads && n.latency.ExtraForIO() > n.latency.ExtraFor(minReportedDelay) {
			n.reportDelay(ctx, &wg, &nodepb.ReportDelayRequest{MemberDelays: n.memberDelays()})
		}
	}
	return nil
}

// reportDelay sends q to the voters, and from a leader to all members. It starts the calls in wg.
func (n *Node) reportDelay(ctx context.Context, wg *sync.WaitGroup, q *nodepb.ReportDelayRequest) {
	servers := n.raft.Servers()
	_, leads := n.raft.Leading()
	for _, s := range servers {
		if id := string(s.ID); id != n.ident.ID && (leads || protocol.MayVote(servers, id)) {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, delayReportMemory)
				defer cancel()
				_ = n.call(ctx, id, protocol.MethodDelay, q, new(nodepb.ReportDelayReply)) // older releases refuse the method
			})
		}
	}
}

func (n *Node) handleDelay(_ context.Context, peer transport.Identity, q *nodepb.ReportDelayRequest) (*nodepb.ReportDelayReply, error) {
	servers, delay := n.raft.Servers(), time.Duration(q.DelayMs)*time.Millisecond
	n.latency.ObservePeer(delay, protocol.MayVote(servers, peer.NodeID))
	n.rememberDelays(q.MemberDelays)
	if q.VoterDelayMs != nil {
		n.latency.LeaderChanging()
		n.latency.Confirm(time.Duration(q.GetVoterDelayMs()) * time.Millisecond)
	}
	if n.shortOfCPU(delay) && protocol.IsVoter(servers, peer.NodeID) {
		n.starvedVoter.Store(&delayReport{peer.NodeID, delay, time.Now()})
	}
	return new(nodepb.ReportDelayReply), nil
}
