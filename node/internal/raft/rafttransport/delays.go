package rafttransport

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// timed returns a call that reports its duration to the meter if the peer responds. The call must run
// inside trackCall.
func (t *Transport) timed(id raft.ServerID, call func() error) func() error {
	return func() error {
		start := time.Now()
		if err := call(); err != nil {
			return err
		}
		t.mu.Lock()
		t.contact[id].roundTrip = time.Since(start)
		r, delay := t.raft, t.contact[id].delays.Next(time.Since(start), time.Now())
		t.mu.Unlock()
		needed := r == nil || mayNeed(r.GetConfiguration().Configuration().Servers, id)
		if t.latency.ObservePeer(delay, needed); needed {
			t.latency.Confirm(time.Since(start))
		}
		return nil
	}
}

// RoundTrip returns how long the peer's last response to a heartbeat or a vote request took, or 0.
func (t *Transport) RoundTrip(id string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.contact[raft.ServerID(id)]; c != nil {
		return c.roundTrip
	}
	return 0
}

// limitDelay records the duration of an append. That includes the peer's disk, so it cannot show that a
// link is slow. It can show that the link was fast between two outages that followed each other
// within a heartbeat interval. In a slow cluster it is ignored, because the delays of a busy peer vary.
func (t *Transport) limitDelay(id raft.ServerID, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.contact[id]; c != nil && !t.latency.Slow() {
		c.delays.Limit(took)
	}
}

// mayNeed reports whether the quorum may soon depend on the peer. With fewer than three voters that
// is true of any learner, because it may be the only one left to take a vote.
func mayNeed(servers []raft.Server, id raft.ServerID) bool {
	voters := 0
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters < 3 || protocol.MayVote(servers, string(id))
}

// heartbeatDelays measures on a follower how late its leader's heartbeats are. A leader sends the
// next one at most an interval after the response to the last, so the result is a lower bound of the
// round trip.
type heartbeatDelays struct {
	interval time.Duration

	mu     sync.Mutex
	term   uint64
	last   time.Time
	delays latency.Series
}

// next records a heartbeat and returns the delay.
func (h *heartbeatDelays) next(term uint64, now time.Time) (delay time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if term < h.term {
		return 0
	}
	if term == h.term {
		delay = now.Sub(h.last) - h.interval
	}
	h.term, h.last = term, now
	return h.delays.Next(delay, now)
}

// WithoutMajorityFor returns for how long no majority of the voters has accepted this node as its
// leader.
func (t *Transport) WithoutMajorityFor(voters []string) time.Duration {
	if len(voters) == 0 {
		return 0 // raft is starting or stopping
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	ages := make([]time.Duration, len(voters))
	for i, id := range voters {
		if c := t.contact[raft.ServerID(id)]; c != nil {
			ages[i] = time.Since(c.lastSupport)
		} else if id != t.id {
			ages[i] = math.MaxInt64
		}
	}
	slices.Sort(ages)
	return ages[len(ages)/2]
}

// StepDown makes this node a follower without a leader, unless it has left term. Raft has no call
// for that, but does it when it receives a heartbeat that names no leader. StepDown has no effect
// while raft waits for an unusable disk.
func (t *Transport) StepDown(term uint64) {
	t.inbox.call(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term}, nil)
}
