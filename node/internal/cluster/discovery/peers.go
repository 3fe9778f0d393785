package discovery

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// Timeout limits one request to one peer.
	Timeout = 2 * time.Second
	// RoundWait is how long a round of discovery waits for a slow peer or lookup.
	RoundWait = 200 * time.Millisecond
	// Memory is how long a peer counts as seen after contact.
	Memory = 5 * time.Second
)

// Peers holds the newest description of each recently seen peer. The zero value is ready, and safe
// for concurrent use.
type Peers struct {
	mu   sync.Mutex
	seen map[string]seenPeer // by node ID
}

type seenPeer struct {
	peer *nodepb.Peer
	at   time.Time
}

// Observe records a peer's description of itself. It reports whether the peer is new, or has
// changed its cluster or commitment.
func (s *Peers) Observe(p *nodepb.Peer) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, known := s.seen[p.NodeId]
	if known && compareAge(p, before.peer) < 0 && time.Since(before.at) <= Memory {
		return false
	}
	if s.seen == nil {
		s.seen = make(map[string]seenPeer)
	}
	s.seen[p.NodeId] = seenPeer{p, time.Now()}
	return !known || before.peer.ClusterId != p.ClusterId || before.peer.PromisedTo != p.PromisedTo
}

// Recent returns the peers seen within Memory, sorted by ID.
func (s *Peers) Recent() (list []*nodepb.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.seen, func(_ string, p seenPeer) bool { return time.Since(p.at) > Memory })
	for _, id := range slices.Sorted(maps.Keys(s.seen)) {
		list = append(list, s.seen[id].peer)
	}
	return list
}

// LastSeen returns when a peer was last seen, or zero if not recently.
func (s *Peers) LastSeen(id string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen[id].at
}

// compareAge orders two descriptions of one node, the earlier first.
func compareAge(a, b *nodepb.Peer) int {
	return cmp.Or(cmp.Compare(a.Boot, b.Boot), cmp.Compare(a.Sequence, b.Sequence))
}
