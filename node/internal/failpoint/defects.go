package failpoint

import "github.com/miwnode/miwnode/fsm"

// Defects are planted bugs, each named after what it breaks.
type Defects struct {
	// NoMargin: a holder trusts its session for the whole TTL.
	NoMargin bool
	// VerifyLeaderProof: raft.VerifyLeader stands in for the term round.
	VerifyLeaderProof bool
	// AckBeforeCommit: a command is answered when it is queued.
	AckBeforeCommit bool
	// NoBarrier: a new leader serves before its copy has what was committed.
	NoBarrier bool
	// OldDeadlines: one that led before goes on with its deadlines of then.
	OldDeadlines bool
	// AckBeforeDisk: entries are committed that the leader's disk has not.
	AckBeforeDisk bool
	// FormerNudge: a nudge goes by what a peer acknowledged in an earlier term.
	FormerNudge bool
	// UncoveredAnswers: an answer to a keep-alive counts before the copy has what
	// it covers.
	UncoveredAnswers bool
	// AcquireTrusts: a grant extends the trust in its session.
	AcquireTrusts bool
	// CopyProof: the start of a copied folder proves the end of the original.
	CopyProof bool
	// DrainForgets: a node that leaves counts one run too few.
	DrainForgets bool
	// DoubleRun: work that another instance is granted begins here, too.
	DoubleRun bool

	FSM fsm.Defects
}
