package fsm

// Defects are planted bugs for the torture suite, which must catch each by its
// name. All are off in production.
type Defects struct {
	ReleaseByKey        bool // release doesn't look at the token
	ExpiryWithoutTerm   bool // a leader's decision of an earlier reign is applied
	TokenResetOnRestore bool // the token counter starts anew with a snapshot
	MoveAtOnce          bool // a workload that is to move is granted before its owner has stopped
	SuccessorUnseen     bool // a named successor gets what it was named for, drained or not
	FreeUnseen          bool // what becomes free wakes no planner
	ResultsForgotten    bool // a snapshot loses which commands were answered
	DeadGrant           bool // a session that ends keeps its places in queues
	StalePlan           bool // a plan is applied whatever has changed since it was made
	LateLoad            bool // the outcome of a load is taken from whichever attempt comes
	LostStart           bool // the outcome of a load doesn't look at what was asked for meanwhile
}

// WithDefects plants bugs.
func WithDefects(d Defects) Option { return func(s *State) { s.defects = d } }

// deadSession is what a waiter's session was, for the planted defect that leaves
// it its place.
func deadSession(w *Waiter) *Session {
	return &Session{Opening: &Opening{ID: w.SessionID, Identity: nobody, Client: true}}
}
