package checksum

import (
	"sync"

	"github.com/miwnode/miwnode/node/nodepb"
)

// Mismatches remembers which peers' replicas differ from this node's. The entry
// that differs leaves the history in time, so a mismatch stands until one of the
// two replicas is loaded again.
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

func (m *Mismatches) Has(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, ok := m.peers[id]
	return ok
}
