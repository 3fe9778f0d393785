package raftstore

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// voteGate is a stable store that refuses to save a vote until the log has reached the node's
// admission index; see [datadir.AdmissionRecord]. Raft does not grant a vote that it could not
// save.
type voteGate struct {
	*Store
	admission *datadir.Admission
}

// GateVotes returns a stable store that wraps s and refuses votes until the log has reached
// the index in a.
func (s *Store) GateVotes(a *datadir.Admission) raft.StableStore { return voteGate{s, a} }

// SetUint64 implements raft.StableStore.
func (g voteGate) SetUint64(key []byte, val uint64) error {
	if need := g.admission.Get().Index; string(key) == voteTermKey && need > 0 {
		switch r := g.raft.Load(); {
		case r == nil: // raft is starting or stopping
			return raft.ErrRaftShutdown
		case r.LastIndex() < need:
			return datadir.ErrBeforeAdmission
		}
	}
	return g.Store.SetUint64(key, val)
}
