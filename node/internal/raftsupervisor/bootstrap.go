package raftsupervisor

import (
	"errors"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/miwnode/miwnode/node/internal/raftstore"
)

// HasState tells whether raft holds anything that a wipe would lose.
func (s *Supervisor) HasState() bool {
	if partial, err := s.partiallyBootstrapped(); partial || err != nil {
		return err != nil
	}
	ok, err := raft.HasExistingState(s.Store, s.Store, s.Snapshots)
	return ok || err != nil
}

// The term of the entry that founds a cluster, which raft saves before that entry.
// Nobody ever leads in it.
const bootstrapTerm = 1

// partiallyBootstrapped tells whether a founding was cut off between the two: the log is as
// empty as before, but raft would take no configuration any more.
func (s *Supervisor) partiallyBootstrapped() (bool, error) {
	term, err := s.Store.GetUint64([]byte(raftstore.TermKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, nil
	}
	if err != nil || term != bootstrapTerm {
		return false, err
	}
	last, err := s.Store.LastIndex()
	if err != nil || last > 0 {
		return false, err
	}
	snaps, err := s.Snapshots.List()
	return len(snaps) == 0, err
}

// UndoPartialBootstrap takes back what such a founding has left.
func (s *Supervisor) UndoPartialBootstrap() error {
	partial, err := s.partiallyBootstrapped()
	if err != nil || !partial {
		return err
	}
	return s.Store.ResetTerm()
}

// Campaign starts an election now rather than after a heartbeat timeout: for a
// cluster just founded, and for a node that is all of its cluster.
func (s *Supervisor) Campaign() {
	if inst := s.Instance.Load(); inst != nil {
		_ = inst.Transport.TimeoutNow(raft.ServerID(s.ID), raft.ServerAddress(s.ID), &raft.TimeoutNowRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(s.ID), Addr: []byte(s.ID)},
		}, &raft.TimeoutNowResponse{})
	}
}
