package rafttransport

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/latency"
	"github.com/miwnode/miwnode/node/internal/protocol"
)

// timed returns a call that reports its duration to the meter if the peer responds. A single response
// is enough to confirm a delay up to expected. The call must run inside trackCall.
func (t *Transport) timed(id raft.ServerID, expected time.Duration, call func() error) func() error {
	return func() error {
		start := time.Now()
		if err := call(); err != nil {
			return err
		}
		t.mu.Lock()
		r, delay := t.raft, t.contact[id].delays.Next(time.Since(start), time.Now())
		t.mu.Unlock()
		delay = max(delay, min(expected, time.Since(start)))
		t.latency.ObservePeer(delay, r == nil || protocol.MayVote(r.GetConfiguration().Configuration().Servers, string(id)))
		return nil
	}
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
