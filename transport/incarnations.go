package transport

import (
	"fmt"
	"sync"
)

// maxKnown bounds the memory that peers with many different IDs can consume.
const maxKnown = 4096

// peerIncarnations records the newest incarnation (boot and nonce) of each node seen in a
// handshake.
type peerIncarnations struct {
	mu    sync.Mutex
	known map[string]Identity
}

// observe checks a peer against the recorded incarnation and records it. outdated reports that
// the peer replaces an older incarnation.
//
// Boots are compared only within a cluster. A former member that has no cluster ID has lost
// its data directory. It may still make RPCs to learn its next boot number; Admit denies it
// anything else.
func (a *peerIncarnations) observe(peer Identity) (outdated bool, refused *RefusedError) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old, ok := a.known[peer.NodeID]
	switch {
	case !ok:
	case peer.ClusterID == "" && old.ClusterID != "":
		return false, nil
	case old.ClusterID == "": // a process that never joined must not lock another out
	case peer.Boot < old.Boot:
		return false, &RefusedError{Refusal: RefusedOlderBoot, Peer: peer, Known: old, Reason: fmt.Sprintf(
			"node %s connects with boot %d from %s, but boot %d has been seen at %s: an older process is still running, or its data directory is an old copy",
			peer.NodeID, peer.Boot, peer.Addr, old.Boot, old.Addr)}
	case peer.Boot == old.Boot && peer.Nonce != old.Nonce:
		return false, &RefusedError{Refusal: RefusedSameBoot, Peer: peer, Known: old, Reason: fmt.Sprintf(
			"node ID %s with boot %d is used by two processes, at %s and at %s: one of the data directories is a copy",
			peer.NodeID, peer.Boot, old.Addr, peer.Addr)}
	}
	if a.known == nil {
		a.known = map[string]Identity{}
	}
	if !ok && len(a.known) >= maxKnown {
		for id := range a.known { // evict any entry: members are recorded again at their next handshake
			delete(a.known, id)
			break
		}
	}
	a.known[peer.NodeID] = peer
	return ok && peer.Boot > old.Boot, nil
}
