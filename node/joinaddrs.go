package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
)

// resolveJoin resolves the join names. A member does not wait for slow DNS, because it has stored
// addresses to go on with.
func (m *membership) resolveJoin(ctx context.Context) discovery.Answer {
	return m.resolver.Resolve(ctx, m.n.ident.ClusterID() == "")
}

// distinct sorts addrs and removes duplicates.
func distinct(addrs []string) []string {
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// replicaAddrs returns where a member expects the replicas of its service, or nil if it has no
// join names to tell.
func (m *membership) replicaAddrs() []string {
	addrs := slices.Clone(m.resolver.Last().Addrs)
	if len(addrs) == 0 || m.n.ident.ClusterID() == "" {
		return nil
	}
	for _, s := range m.n.raft.Servers() {
		if addr, err := m.n.book.Resolve(string(s.ID)); err == nil && isIP(hostOf(addr)) {
			addrs = append(addrs, addr)
		}
	}
	return distinct(addrs)
}

// errStranger is the reason why a node without a cluster ignores a member of one.
var errStranger = errors.New("the node there seems to belong to another service, so the DNS answer may be stale")

// sighting is the period in which another service has been found at a join address.
type sighting struct{ first, last time.Time }

// isStranger reports whether a node without a cluster must ignore peer, which it has met at addr
// and which expects its replicas at theirs.
func (m *membership) isStranger(peer *nodepb.Peer, theirs []string, addr string) bool {
	if m.n.ident.ClusterID() != "" || len(m.n.cfg.Join) == 0 || len(theirs) == 0 || peer.GetClusterId() == m.commitments.Get().ClusterID {
		return false
	}
	mine := m.resolver.Last()
	limit := rivals.Contact{
		Addr: addr, ReplicaAddrs: theirs, Known: slices.Contains(m.n.book.Addrs(m.n.ident.ID), addr),
		JoinAddrs: mine.Addrs, Widest: mine.Widest,
		Alone: len(m.withoutSelf(slices.Clone(mine.Addrs))) == 0 && m.n.cfg.BootstrapExpect != 1,
	}.IgnoreFor()
	if limit == 0 || limit == rivals.Forever {
		return limit != 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stranger.last.IsZero() || time.Since(m.stranger.last) > discovery.Memory {
		m.stranger.first = time.Now()
	}
	m.stranger.last = time.Now()
	return time.Since(m.stranger.first) < limit
}
