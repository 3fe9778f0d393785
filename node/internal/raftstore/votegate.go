package raftstore

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/datadir"
)

// voteGate is a stable store that refuses a vote while the log ends before the
// admission. Raft gives no vote that it could not store.
type voteGate struct {
	*Store
	admission *datadir.Admission
}

// GateVotes returns s as a stable store that enforces a.
func (s *Store) GateVotes(a *datadir.Admission) raft.StableStore { return voteGate{s, a} }

// SetUint64 implements raft.StableStore.
func (g voteGate) SetUint64(key []byte, val uint64) error {
	if need := g.admission.Get().Index; string(key) == voteTermKey && need > 0 {
		if r := g.raft.Load(); r == nil || r.LastIndex() < need {
			return datadir.ErrBeforeAdmission
		}
	}
	return g.Store.SetUint64(key, val)
}
