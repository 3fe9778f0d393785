package checksum

import (
	"sync"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// Mismatches records which peers' replicas differ from this node's. The differing entry
// eventually drops out of the history, so a mismatch is kept until one of the two replicas is
// loaded again.
type Mismatches struct {
	mu    sync.Mutex
	peers map[string][2]string // by node ID: the load IDs of both replicas
}

// Update records a peer's response and reports whether its replica differs.
func (m *Mismatches) Update(id string, own History, peer *nodepb.ChecksumReply) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	loads := [2]string{own.loadID, peer.LoadId}
	if m.peers[id] != loads && !own.contradicts(peer) {
		delete(m.peers, id)
		return false
	}
	if m.peers == nil {
		m.peers = make(map[string][2]string)
	}
	m.peers[id] = loads
	return true
}

// Has reports whether the replica of peer id is known to differ.
func (m *Mismatches) Has(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, ok := m.peers[id]
	return ok
}
