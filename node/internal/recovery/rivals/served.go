package rivals

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

// servedFile carries a servedTime over a restart. Older releases ignore it.
const servedFile = "served.json"

type servedRecord struct {
	Format    int           `json:"format"`
	ClusterID string        `json:"cluster_id"`
	Served    time.Duration `json:"served_ns"`
}

// servedTime is how long the node's cluster has been able to grant leases. Only the leader adds
// to it. Members exchange it in discovery, and keep the highest value.
type servedTime struct {
	n       *Monitor
	unsaved chan struct{} // one slot

	mu    sync.Mutex
	total time.Duration
}

func (n *Monitor) LoadServedTime() *servedTime {
	s := &servedTime{n: n, unsaved: make(chan struct{}, 1)}
	var r servedRecord
	// The peers or the estimate make up for a damaged file.
	if found, _ := n.DataDir.Read(servedFile, &r); found && recovery.Related(r.ClusterID, n.Ident.ClusterID()) {
		s.total = r.Served
	}
	return s
}

// Counted returns 0 until a leader of this release has served.
func (s *servedTime) Counted() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// orEstimate returns the counted time or, if there is none, an estimate from view.
func (s *servedTime) orEstimate(view *fsm.View) time.Duration {
	if total := s.Counted(); total > 0 {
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

// Merge adopts the time of another member if that is higher.
func (s *servedTime) Merge(p *nodepb.Peer) {
	if id := p.GetClusterId(); id != "" && id == s.n.Ident.ClusterID() {
		s.raise(time.Duration(p.ServedMs) * time.Millisecond)
	}
}

// Count is the leader task that adds to the time and tells the members. It pauses beside a rival
// with a leader, so that the two do not overtake each other while they choose the winner.
func (s *servedTime) Count(ctx context.Context, _ uint64) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	n := s.n
	s.raise(s.orEstimate(n.View()))
	for {
		step := Step(s.Counted())
		if err := syncutil.Sleep(ctx, step); err != nil {
			return err
		}
		if o := n.Unresolved(); (o == nil || !o.HasLeader) && n.View().Cluster().GrantBar == 0 {
			s.raise(s.Counted() + step)
		}
		calls.Go(func() { s.exchange(ctx) })
	}
}

// exchange merges the time with that of every member that responds.
func (s *servedTime) exchange(ctx context.Context) {
	syncutil.Each(s.n.Raft.Servers(), func(member raft.Server) (peer *nodepb.Peer) {
		if id := string(member.ID); id != s.n.Ident.ID {
			peer = s.n.Discovery.QueryMember(ctx, id, discovery.Timeout)
			s.Merge(peer)
		}
		return peer
	})
}

// Save writes each new value to the data directory.
func (s *servedTime) Save(ctx context.Context) error {
	for {
		select {
		case <-s.unsaved:
		case <-ctx.Done():
			return nil
		}
		if err := s.n.DataDir.Write(servedFile, servedRecord{datadir.Format, s.n.Ident.ClusterID(), s.Counted()}); err != nil {
			s.n.LogLimited("served", "cannot save how long the cluster has served; retrying", "err", err)
		}
	}
}
