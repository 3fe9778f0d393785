package rivals

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// servedFile carries a servedTime over a restart.
const servedFile = "served.json"

type servedRecord struct {
	Format    int           `json:"format"`
	ClusterID string        `json:"cluster_id"`
	Served    time.Duration `json:"served_ns"`
}

// servedTime is how long the node's cluster has been able to grant leases. Only the leader adds
// to it. Members exchange it in discovery, and keep the highest value.
type servedTime struct {
	unsaved chan struct{} // one slot

	mu    sync.Mutex
	total time.Duration
}

func loadServedTime(dir *datadir.Dir, clusterID string) *servedTime {
	s := &servedTime{unsaved: make(chan struct{}, 1)}
	var r servedRecord
	// The peers or the estimate make up for a damaged file.
	if found, _ := dir.Read(servedFile, &r); found && recovery.Related(r.ClusterID, clusterID) {
		s.total = r.Served
	}
	return s
}

// counted returns 0 until a leader of this release has served.
func (s *servedTime) counted() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// orEstimate returns the counted time or, if there is none, an estimate from view.
func (s *servedTime) orEstimate(view *fsm.View) time.Duration {
	if total := s.counted(); total > 0 {
		return total
	}
	return EstimateServed(view)
}

func (s *servedTime) raise(total time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if total > s.total {
		s.total = total
		syncutil.Notify(s.unsaved)
	}
}

// Served returns how long the cluster has been able to grant leases, as far as that was counted.
func (m *Monitor) Served() time.Duration { return m.served.counted() }

// MergeServed adopts the time of another member if that is higher, and what it knows of the timeline.
func (m *Monitor) MergeServed(p *nodepb.Peer) {
	if id := p.GetClusterId(); id != "" && id == m.Ident.ClusterID() {
		m.served.raise(time.Duration(p.ServedMs) * time.Millisecond)
		m.timeline.merge(p.Timeline)
	}
}

// CountServed is the leader task that adds to the time and tells the members. It pauses beside a rival
// with a leader, so that the two do not overtake each other while they choose the winner.
func (m *Monitor) CountServed(ctx context.Context, _ uint64) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	m.served.raise(m.served.orEstimate(m.View()))
	for {
		step := Step(m.Served())
		if err := syncutil.Sleep(ctx, step); err != nil {
			return err
		}
		if o := m.Unresolved(); (o == nil || !o.HasLeader) && m.View().Cluster().GrantBar == 0 {
			m.served.raise(m.Served() + step)
		}
		calls.Go(func() { m.exchangeServed(ctx) })
	}
}

// exchangeServed merges the time with that of every member that responds.
func (m *Monitor) exchangeServed(ctx context.Context) {
	syncutil.Each(m.Raft.Servers(), func(member raft.Server) (peer *nodepb.Peer) {
		if id := string(member.ID); id != m.Ident.ID {
			peer = m.discovery.QueryMember(ctx, id, discovery.Timeout)
			m.MergeServed(peer)
		}
		return peer
	})
}

// SaveServed writes each new value to the data directory.
func (m *Monitor) SaveServed(ctx context.Context) error {
	for {
		select {
		case <-m.served.unsaved:
		case <-ctx.Done():
			return nil
		}
		if err := m.DataDir.Write(servedFile, servedRecord{datadir.Format, m.Ident.ClusterID(), m.Served()}); err != nil {
			m.LogLimited("served", "cannot save how long the cluster has served; retrying", "err", err)
		}
	}
}
