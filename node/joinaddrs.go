package node

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
)

// joinAnswer is what the join names resolve to.
type joinAnswer struct {
	addrs   []string   // sorted, without duplicates; may include the node's own
	byName  [][]string // the addresses of each name
	widest  int        // the largest number of IPv4 or IPv6 addresses that one name has
	err     error      // of a lookup that failed, wholly or in part
	partial error      // of a lookup that may hide running replicas
}

// slowLookupTimeout replaces discoverTimeout for a new node whose lookups have timed out.
const slowLookupTimeout = 20 * time.Second

// resolveJoin resolves the join names, and remembers the answer unless it is empty.
func (m *membership) resolveJoin(ctx context.Context) (answer joinAnswer) {
	timeout, began := discoverTimeout, time.Now()
	if m.slowDNS.Load() && m.n.ident.ClusterID() == "" { // a member has stored addresses to go on with
		timeout = slowLookupTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var outage error // a failure other than that the name does not exist
	for _, one := range each(m.n.cfg.Join, func(name string) joinAnswer {
		found, err := m.n.cfg.Network.Lookup(ctx, name)
		return joinAnswer{addrs: found, err: err}
	}) {
		answer.byName = append(answer.byName, one.addrs)
		ipv4 := slices.DeleteFunc(slices.Clone(one.addrs), func(a string) bool { return strings.HasPrefix(a, "[") })
		answer.widest = max(answer.widest, len(ipv4), len(one.addrs)-len(ipv4))
		answer.addrs, answer.err = append(answer.addrs, one.addrs...), cmp.Or(answer.err, one.err)
		if len(one.addrs) > 0 {
			answer.partial = cmp.Or(answer.partial, one.err)
		} else if e, ok := errors.AsType[*net.DNSError](one.err); !ok || !e.IsNotFound {
			outage = cmp.Or(outage, one.err)
		}
	}
	if outage != nil && time.Since(began) >= discoverTimeout {
		m.slowDNS.Store(true)
	}
	if answer.addrs = distinct(answer.addrs); len(answer.addrs) > 0 {
		m.joinAnswer.Store(&answer)
	} else { // some resolvers fail for a single host that is down, but this looks like more
		answer.partial = outage
	}
	return answer
}

// distinct sorts addrs and removes duplicates.
func distinct(addrs []string) []string {
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// replicaAddrs returns where a member expects the replicas of its service, or nil if it has no
// join names to tell.
func (m *membership) replicaAddrs() []string {
	addrs := slices.Clone(m.joinAnswer.Load().addrs)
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
	if m.n.ident.ClusterID() != "" || len(m.n.cfg.Join) == 0 || len(theirs) == 0 || peer.GetClusterId() == m.commitments.get().ClusterID {
		return false
	}
	mine := m.joinAnswer.Load()
	limit := rivals.Contact{
		Addr: addr, ReplicaAddrs: theirs, Known: slices.Contains(m.n.book.Addrs(m.n.ident.ID), addr),
		JoinAddrs: mine.addrs, Widest: mine.widest,
		Alone: len(m.withoutSelf(slices.Clone(mine.addrs))) == 0 && m.n.cfg.BootstrapExpect != 1,
	}.IgnoreFor()
	if limit == 0 || limit == rivals.Forever {
		return limit != 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stranger.last.IsZero() || time.Since(m.stranger.last) > peerMemory {
		m.stranger.first = time.Now()
	}
	m.stranger.last = time.Now()
	return time.Since(m.stranger.first) < limit
}
