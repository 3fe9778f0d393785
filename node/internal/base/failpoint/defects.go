package failpoint

import "github.com/miwnode/miwnode/fsm"

// Defects switches on planted bugs, which show that the test suites catch real ones. It is for
// tests only: each switch breaks a guarantee, and production code never sets one.
type Defects struct {
	// NoMargin makes a holder trust its session for the whole TTL, counted from the response.
	NoMargin bool
	// VerifyLeaderProof replaces the quorum check of the term with raft.VerifyLeader.
	VerifyLeaderProof bool
	// AckBeforeCommit acknowledges a command as soon as it is queued.
	AckBeforeCommit bool
	// NoBarrier lets a new leader serve before its replica has applied all committed entries.
	NoBarrier bool
	// OldDeadlines makes a re-elected leader reuse the deadlines of its previous term.
	OldDeadlines bool
	// AckBeforeDisk commits entries that are not yet on the leader's disk.
	AckBeforeDisk bool
	// FormerNudge bases a commit notice on what a peer acknowledged in an earlier term.
	FormerNudge bool
	// UncoveredAnswers counts a keep-alive response before the replica has applied its
	// revision.
	UncoveredAnswers bool
	// AcquireTrusts lets a grant extend the validity of its session.
	AcquireTrusts bool
	// CopyProof treats a start from a copied data directory as proof that the original has
	// stopped.
	CopyProof bool
	// DrainForgets makes a leaving node overlook its last run.
	DrainForgets bool
	// DoubleRun makes this node report a run of its own for work granted to another instance.
	DoubleRun bool
	// NoBootstrapCheck makes an initiator bootstrap without looking for others after it has
	// committed.
	NoBootstrapCheck bool

	// FSM holds the planted bugs of the state machine.
	FSM fsm.Defects
}
