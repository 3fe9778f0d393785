package node

import (
	"errors"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/miwnode/miwnode/node/internal/raftstore"
)

// hasState tells whether raft holds anything that a wipe would lose.
func (h *raftHost) hasState() bool {
	if half, err := h.halfFounded(); half || err != nil {
		return err != nil
	}
	ok, err := raft.HasExistingState(h.store, h.store, h.snaps)
	return ok || err != nil
}

// The term of the entry that founds a cluster, which raft saves before that entry.
// Nobody ever leads in it.
const foundingTerm = 1

// halfFounded tells whether a founding was cut off between the two: the log is as
// empty as before, but raft would take no configuration any more.
func (h *raftHost) halfFounded() (bool, error) {
	term, err := h.store.GetUint64([]byte(raftstore.TermKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, nil
	}
	if err != nil || term != foundingTerm {
		return false, err
	}
	last, err := h.store.LastIndex()
	if err != nil || last > 0 {
		return false, err
	}
	snaps, err := h.snaps.List()
	return len(snaps) == 0, err
}

// unfound takes back what such a founding has left.
func (h *raftHost) unfound() error {
	half, err := h.halfFounded()
	if err != nil || !half {
		return err
	}
	return h.store.ResetTerm()
}

// campaign starts an election now rather than after a heartbeat timeout: for a
// cluster just founded, and for a node that is all of its cluster.
func (h *raftHost) campaign() {
	if run := h.run.Load(); run != nil {
		_ = run.peers.TimeoutNow(raft.ServerID(h.id), raft.ServerAddress(h.id), &raft.TimeoutNowRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(h.id), Addr: []byte(h.id)},
		}, &raft.TimeoutNowResponse{})
	}
}
