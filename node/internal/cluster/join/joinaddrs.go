package join

import (
	"errors"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
)

// replicaAddrs returns where a member expects the replicas of its service, or nil if it has no
// join names to tell.
func (j *Joiner) replicaAddrs() []string {
	addrs := slices.Clone(j.discovery.Resolver().Last().Addrs)
	if len(addrs) == 0 || j.Ident.ClusterID() == "" {
		return nil
	}
	for _, s := range j.Raft.Servers() {
		if addr, err := j.Book.Resolve(string(s.ID)); err == nil && core.IsIP(core.HostOf(addr)) {
			addrs = append(addrs, addr)
		}
	}
	return core.Distinct(addrs)
}

// errStranger is the reason why a node without a cluster ignores a member of one.
var errStranger = errors.New("the node there seems to belong to another service, so the DNS answer may be stale")

// sighting is the period in which another service has been found at a join address.
type sighting struct{ first, last time.Time }

// isStranger reports whether a node without a cluster must ignore peer, which it has met at addr
// and which expects its replicas at theirs.
func (j *Joiner) isStranger(peer *nodepb.Peer, theirs []string, addr string) bool {
	seeksCluster := j.Ident.ClusterID() == "" && len(j.Cfg.Join) > 0
	if !seeksCluster || len(theirs) == 0 || peer.GetClusterId() == j.generation.Commitments().Get().ClusterID {
		return false
	}
	mine := j.discovery.Resolver().Last()
	limit := rivals.Contact{
		Addr: addr, ReplicaAddrs: theirs, Known: slices.Contains(j.Book.Addrs(j.Ident.ID), addr),
		JoinAddrs: mine.Addrs, Widest: mine.Widest,
		Alone: len(j.withoutSelf(slices.Clone(mine.Addrs))) == 0 && j.Cfg.BootstrapExpect != 1,
	}.IgnoreFor()
	if limit == 0 || limit == rivals.Forever {
		return limit != 0
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stranger.last.IsZero() || time.Since(j.stranger.last) > discovery.Memory {
		j.stranger.first = time.Now()
	}
	j.stranger.last = time.Now()
	return time.Since(j.stranger.first) < limit
}
