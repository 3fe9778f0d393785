package miwtest

import (
	"fmt"
	"time"
)

// Kind identifies the rule that was broken.
type Kind string

// Kinds of violations.
const (
	// Overlap means that two runs of one key, or two operations of one Observer, were in
	// progress at the same time.
	Overlap Kind = "overlap"
	// TokenOrder means that a run or operation had a lower token than an earlier one.
	TokenOrder Kind = "token order"
	// Stale means that an operation began under a lost lease. The code should have checked
	// Lease.Valid or Lease.Confirm.
	Stale Kind = "stale work"
	// Overdue means that an operation continued once its lease could be granted elsewhere. The
	// code should have watched its context.
	Overdue Kind = "overdue work"
	// Stuck means that a run did not return when asked to stop, or that a lease was not
	// released. The code ignores its context.
	Stuck Kind = "stuck run"
)

// Violation is one breach of a rule by the code under test.
type Violation struct {
	Kind Kind
	Key  string        // key of the lease, or name of the Observer
	Node int           // the node that broke the rule
	At   time.Duration // time since the cluster was created
	Text string        // what happened and how to fix it
}

// String returns the kind, time and text.
func (v Violation) String() string {
	return fmt.Sprintf("%s at %v: %s", v.Kind, round(v.At), v.Text)
}

func round(d time.Duration) time.Duration { return d.Round(time.Millisecond) }
