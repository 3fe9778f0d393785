package node

import "github.com/hashicorp/raft"

// voteGate is a stable store that refuses a vote while the log ends before the
// admission. Raft gives no vote that it could not store.
type voteGate struct {
	*store
	admission *admission
}

// gateVotes returns s as a stable store that enforces a.
func (s *store) gateVotes(a *admission) raft.StableStore { return voteGate{s, a} }

// SetUint64 implements raft.StableStore.
func (g voteGate) SetUint64(key []byte, val uint64) error {
	if need := g.admission.get().Index; string(key) == voteTermKey && need > 0 {
		if r := g.raft.Load(); r == nil || r.LastIndex() < need {
			return errBeforeAdmission
		}
	}
	return g.store.SetUint64(key, val)
}
