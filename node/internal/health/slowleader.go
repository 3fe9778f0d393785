package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/core"
)

const (
	// fasterFor is how long a voter must be much faster than the leader to succeed it.
	fasterFor = 3 * time.Second
	// searchInterval is how often a slow leader looks for such a voter, unless its delay grows.
	searchInterval = 10 * time.Second
	// The pause between two handovers of one node grows, because the load may follow the leader.
	minHandoverPause, maxHandoverPause = 10 * time.Second, 30 * time.Minute
)

// WatchLeaderDelay transfers leadership while this node is slow to reach a majority, and another
// voter is much faster. Stretched timeouts would keep it the leader until no session can be renewed.
func (m *Monitor) WatchLeaderDelay(ctx context.Context) error {
	var (
		searched, handedOver time.Time
		searchedDelay, pause time.Duration
	)
	for syncutil.Sleep(ctx, syncutil.UntilTick(m.Cfg.Timing.RaftTimeout)) == nil {
		delay, followers := m.leaderDelay()
		if delay == 0 || time.Since(handedOver) < pause || time.Since(searched) < searchInterval && delay < searchedDelay*3/2 {
			continue
		}
		to := m.findFasterVoter(ctx, followers, delay)
		if to == "" {
			searched, searchedDelay = time.Now(), delay
			continue
		}
		handedOver, pause = time.Now(), nextHandoverPause(pause, time.Since(handedOver))
		m.handOver(ctx, to, delay)
	}
	return nil
}

// handOver gives up leadership. A transfer interrupts no renewals, but takes up to seven round trips.
// That is too long if the delay has doubled since the search began, so the others then hold an election.
func (m *Monitor) handOver(ctx context.Context, to string, before time.Duration) {
	delay, _ := m.leaderDelay()
	cause := fmt.Errorf("this node takes %v to reach a majority, and node %s is much faster: check this node's network and CPU", delay.Round(time.Millisecond), to)
	if m.threatensSessions(delay) && delay >= 2*before {
		m.Raft.Resign(cause)
		return
	}
	m.Log.Warn("resigning leadership", "term", m.Raft.Term(), "err", cause)
	if err := m.TransferLeadership(ctx, to); err != nil {
		m.Log.Info("leadership was not transferred", "to", to, "err", err)
	}
}

func (m *Monitor) threatensSessions(delay time.Duration) bool {
	return delay >= max(m.Cfg.Timing.SessionTTL, core.DefaultSessionTTL)/10
}

// nextHandoverPause returns the pause after a handover, given the last one and the time since that began.
func nextHandoverPause(last, elapsed time.Duration) time.Duration {
	if elapsed > 2*maxHandoverPause {
		return minHandoverPause
	}
	return min(4*last, maxHandoverPause)
}

// leaderDelay returns the round trip from this leader to a majority, and the other voters that
// respond. It returns 0 if that delay is harmless, or if they are no majority without this node.
func (m *Monitor) leaderDelay() (time.Duration, []string) {
	run := m.Raft.Instance.Load()
	if _, leads := m.Raft.Leading(); !leads || run == nil {
		return 0, nil
	}
	voting, trips := m.Raft.Voters(), map[string]time.Duration{}
	for _, id := range voting {
		if id != m.Ident.ID && run.Transport.Available(id, m.RaftTimeout()) {
			trips[id] = run.Transport.RoundTrip(id)
		}
	}
	if len(trips) <= max(1, len(voting)/2) {
		return 0, nil
	}
	delay := slices.Sorted(maps.Values(trips))[len(voting)/2-1]
	// Many round trips of a busy process are short by chance. For the same reason, a busy follower
	// could pass a comparison.
	if r := m.starvedVoter.Load(); r == nil || time.Since(r.at) >= delayReportMemory {
		delay = max(delay, m.Latency.SchedulingDelay())
	}
	if t := m.Cfg.Timing; delay < min(max(t.RaftTimeout, core.DefaultRaftTimeout)/2, t.SessionTTL/8) {
		return 0, nil
	}
	return delay, slices.Sorted(maps.Keys(trips))
}

// findFasterVoter returns a candidate that passes every comparison for fasterFor, or "". One comparison
// is enough once the delay threatens the sessions.
func (m *Monitor) findFasterVoter(ctx context.Context, candidates []string, delay time.Duration) string {
	for began := time.Now(); ; {
		candidates = m.fasterVoters(ctx, candidates, delay)
		if delay, _ = m.leaderDelay(); delay == 0 || len(candidates) == 0 {
			return ""
		}
		if time.Since(began) >= fasterFor || m.threatensSessions(delay) {
			return candidates[0]
		}
		if syncutil.Sleep(ctx, fasterFor/6) != nil {
			return ""
		}
	}
}

// fasterVoters returns the candidates that connect to a majority, but not to this leader, in half of
// its delay. A connection takes two round trips or more, so they are at least four times as fast.
func (m *Monitor) fasterVoters(ctx context.Context, candidates []string, delay time.Duration) []string {
	ctx, cancel := m.Latency.WithTimeout(ctx, 1, delay, context.DeadlineExceeded)
	defer cancel()
	q := &nodepb.DialBackRequest{TimeoutMs: uint32(delay.Milliseconds() / 2), Faults: encodeFaults(m.KnownFaults())}
	var faster []string
	for i, canLead := range syncutil.Each(candidates, func(id string) bool {
		reply := new(nodepb.DialBackReply)
		return m.Call(ctx, id, protocol.MethodDialBack, q, reply) == nil && reply.CanLead
	}) {
		if canLead {
			faster = append(faster, candidates[i])
		}
	}
	return faster
}
