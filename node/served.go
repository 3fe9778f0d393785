package node

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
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
	n       *Node
	unsaved chan struct{} // one slot

	mu    sync.Mutex
	total time.Duration
}

func loadServedTime(n *Node) *servedTime {
	s := &servedTime{n: n, unsaved: make(chan struct{}, 1)}
	var r servedRecord
	// The peers or the estimate make up for a damaged file.
	if found, _ := n.dataDir.Read(servedFile, &r); found && recovery.Related(r.ClusterID, n.ident.ClusterID()) {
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
	return rivals.EstimateServed(view)
}

func (s *servedTime) raise(total time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if total > s.total {
		s.total = total
		syncutil.Notify(s.unsaved)
	}
}

// merge adopts the time of another member if that is higher.
func (s *servedTime) merge(p *nodepb.Peer) {
	if id := p.GetClusterId(); id != "" && id == s.n.ident.ClusterID() {
		s.raise(time.Duration(p.ServedMs) * time.Millisecond)
	}
}

// count is the leader task that adds to the time and tells the members. It pauses beside a rival
// with a leader, so that the two do not overtake each other while they choose the winner.
func (s *servedTime) count(ctx context.Context, _ uint64) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	n := s.n
	s.raise(s.orEstimate(n.View()))
	for {
		step := rivals.Step(s.counted())
		if err := syncutil.Sleep(ctx, step); err != nil {
			return err
		}
		if o := n.rivals.unresolved(); (o == nil || !o.HasLeader) && n.View().Cluster().GrantBar == 0 {
			s.raise(s.counted() + step)
		}
		calls.Go(func() { s.exchange(ctx) })
	}
}

// exchange merges the time with that of every member that responds.
func (s *servedTime) exchange(ctx context.Context) {
	syncutil.Each(s.n.raft.Servers(), func(member raft.Server) (peer *nodepb.Peer) {
		if id := string(member.ID); id != s.n.ident.ID {
			peer = s.n.queryMember(ctx, id, discovery.Timeout)
			s.merge(peer)
		}
		return peer
	})
}

// save writes each new value to the data directory.
func (s *servedTime) save(ctx context.Context) error {
	for {
		select {
		case <-s.unsaved:
		case <-ctx.Done():
			return nil
		}
		if err := s.n.dataDir.Write(servedFile, servedRecord{datadir.Format, s.n.ident.ClusterID(), s.counted()}); err != nil {
			s.n.members.logLimited("served", "cannot save how long the cluster has served; retrying", "err", err)
		}
	}
}
