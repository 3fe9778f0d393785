package raftsupervisor

import (
	"errors"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/miwnode/miwnode/node/internal/raftstore"
)

// HasState tells whether raft holds anything that a wipe would lose.
func (h *Supervisor) HasState() bool {
	if half, err := h.halfFounded(); half || err != nil {
		return err != nil
	}
	ok, err := raft.HasExistingState(h.Store, h.Store, h.Snapshots)
	return ok || err != nil
}

// The term of the entry that founds a cluster, which raft saves before that entry.
// Nobody ever leads in it.
const foundingTerm = 1

// halfFounded tells whether a founding was cut off between the two: the log is as
// empty as before, but raft would take no configuration any more.
func (h *Supervisor) halfFounded() (bool, error) {
	term, err := h.Store.GetUint64([]byte(raftstore.TermKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, nil
	}
	if err != nil || term != foundingTerm {
		return false, err
	}
	last, err := h.Store.LastIndex()
	if err != nil || last > 0 {
		return false, err
	}
	snaps, err := h.Snapshots.List()
	return len(snaps) == 0, err
}

// UndoPartialBootstrap takes back what such a founding has left.
func (h *Supervisor) UndoPartialBootstrap() error {
	half, err := h.halfFounded()
	if err != nil || !half {
		return err
	}
	return h.Store.ResetTerm()
}

// Campaign starts an election now rather than after a heartbeat timeout: for a
// cluster just founded, and for a node that is all of its cluster.
func (h *Supervisor) Campaign() {
	if run := h.Instance.Load(); run != nil {
		_ = run.Transport.TimeoutNow(raft.ServerID(h.ID), raft.ServerAddress(h.ID), &raft.TimeoutNowRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(h.ID), Addr: []byte(h.ID)},
		}, &raft.TimeoutNowResponse{})
	}
}
