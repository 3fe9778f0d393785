package health

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// minHedgeDelay leaves time for TCP's first retransmission.
	minHedgeDelay = 250 * time.Millisecond
	// keptRoundTrips is how many round trips make it likely that one of them lost no packet.
	keptRoundTrips = 5
)

// roundTrips holds the durations of the latest keep-alives. It is safe for concurrent use.
type roundTrips struct {
	mu     sync.Mutex
	latest []time.Duration
}

func (r *roundTrips) add(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.latest = append(r.latest, d); len(r.latest) > keptRoundTrips {
		r.latest = slices.Delete(r.latest, 0, 1)
	}
}

// shortest returns the shortest duration, or initial if there is none.
func (r *roundTrips) shortest(initial time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.latest) == 0 {
		return initial
	}
	return slices.Min(r.latest)
}

// callHedged sends a keep-alive, and repeats it on other connections once it has taken longer than it
// would without packet loss. A steady delay opens no connection, but a sudden one does.
func (m *Monitor) callHedged(ctx context.Context, leader string, q *nodepb.KeepAliveRequest, reply *nodepb.KeepAliveReply) error {
	timeout, began := m.Cfg.Timing.RaftTimeout, time.Now()
	// Lost packets stretch the timeouts too, so only a part of the stretch applies.
	stretched := min(m.Latency.Stretch(timeout/2), m.Cfg.Timing.RenewInterval/2)
	delay := max(minHedgeDelay, stretched, 2*m.keepAlives.shortest(timeout))
	err := m.CallHedged(ctx, leader, protocol.MethodKeepAlive, q, reply, delay)
	if err == nil {
		m.keepAlives.add(time.Since(began))
	}
	return err
}
