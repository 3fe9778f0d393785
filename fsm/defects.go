package fsm

// Defects switches on deliberate bugs, so that the fault-injection tests can show that they
// detect each one. It is for tests only: every field breaks a guarantee of the package and
// must be false in production.
type Defects struct {
	ReleaseByKey        bool // Release ignores the token
	ExpiryWithoutTerm   bool // a leader's decision from an earlier term is applied
	TokenResetOnRestore bool // restoring a snapshot resets the token counter
	MoveAtOnce          bool // a moved workload is granted before its owner has stopped
	SuccessorUnseen     bool // a successor is granted the workload even if it is no longer eligible
	FreeUnseen          bool // freeing a workload does not wake the planner
	ResultsForgotten    bool // restoring a snapshot loses the cached results
	DeadGrant           bool // an ended session keeps its queue positions
	StalePlan           bool // a plan is applied even if its inputs have changed
	LateLoad            bool // FinishLoad accepts the outcome of any attempt
	LostStart           bool // FinishLoad ignores a start requested during the load
	LostRunRewinds      bool // a lost run moves its schedule's cursor back
	SilentSkip          bool // skipped due times are not recorded
	UnfencedCheckpoint  bool // a former holder can write the checkpoint
	UnorderedCheckpoint bool // a delayed write replaces a newer checkpoint
	ExtraSlot           bool // a key admits one holder more than its limit
}

// WithDefects switches on deliberate bugs. It is for tests only.
func WithDefects(d Defects) Option { return func(s *State) { s.defects = d } }

// deadSession returns a stand-in for a waiter's ended session, for [Defects.DeadGrant].
func deadSession(w *Waiter) *Session {
	return &Session{Opening: &Opening{ID: w.SessionID, Identity: nobody, Client: true}}
}
