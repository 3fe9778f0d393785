package node

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/datadir"
)

// voteGate is a stable store that refuses a vote while the log ends before the
// admission. Raft gives no vote that it could not store.
type voteGate struct {
	*store
	admission *datadir.Admission
}

// gateVotes returns s as a stable store that enforces a.
func (s *store) gateVotes(a *datadir.Admission) raft.StableStore { return voteGate{s, a} }

// SetUint64 implements raft.StableStore.
func (g voteGate) SetUint64(key []byte, val uint64) error {
	if need := g.admission.Get().Index; string(key) == voteTermKey && need > 0 {
		if r := g.raft.Load(); r == nil || r.LastIndex() < need {
			return datadir.ErrBeforeAdmission
		}
	}
	return g.store.SetUint64(key, val)
}
