package attention

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Kind is the reason why work needs attention. If several apply to a key, the lowest is listed.
type Kind uint8

// The kinds. Nodes exchange the numbers.
const (
	Stuck Kind = iota
	Stalled
	Refused
	Unowned
	Overdue
	Failing
	Displaced  // not work, but the state of a cluster that has lost to a rival
	Held       // a workload that kills its process is held back
	Overridden // a declared worker runs with settings that an operator has reloaded
	Kinds      // the number of kinds
)

func (k Kind) String() string {
	return [Kinds]string{"stuck", "stalled", "refused", "unowned", "overdue", "failing", "displaced", "held", "overridden"}[k]
}

const (
	// Interval is the time between two calls of Tracker.Update.
	Interval = time.Second
	// Grace is how long work may be without an owner, or late, before it is listed.
	Grace = 10 * time.Second
	// MaxItems limits the length of a List.
	MaxItems = 100

	maxDetailBytes = 512
	minQuoteBytes  = 16 // a shorter rest of a quote would say nothing
)

// Finding is a problem with one key at one moment.
type Finding struct {
	Kind Kind
	Key  string // a lease key, or the name of a group
	// Detail is one line in this project's words, which every role may read.
	Detail string
	// Quote is the failure or refusal that Detail introduces, or "". It can contain the application's
	// secrets, so the API hides it from some roles.
	Quote string
	At    int64         // when it began, in Unix nanoseconds, or 0 if that is not recorded
	After time.Duration // how long it must last to be listed
	// Count, if not 0, is the number of workloads of the group Key that are only counted.
	Count int
}

// Text returns Detail and Quote as one line.
func (f Finding) Text() string {
	if f.Quote == "" {
		return f.Detail
	}
	return f.Detail + ": " + f.Quote
}

// Clipped returns f with a Text of limited length.
func (f Finding) Clipped() Finding {
	f.Detail = fsm.Clip(f.Detail, maxDetailBytes)
	if room := maxDetailBytes - len(f.Detail) - len(": "); room >= minQuoteBytes {
		f.Quote = fsm.Clip(f.Quote, room)
	} else {
		f.Quote = ""
	}
	return f
}

// Facts is what a node knows at one moment.
type Facts struct {
	View *fsm.View
	Now  time.Time // the wall clock of the cluster
	// Stale is set if no leader confirms View, so that its leases may have run out.
	Stale bool
	// StopTimeout is how long a run may take to stop.
	StopTimeout time.Duration
}

// Failed returns the finding for a failure with the given message.
func Failed(key, summary, message string, at int64) Finding {
	kind := Failing
	if _, stalled := fsm.StallOf(message); stalled {
		kind = Stalled
	}
	message, _, _ = strings.Cut(message, "\n") // a stack trace may follow
	return Finding{Kind: kind, Key: key, Detail: summary, Quote: message, At: at}
}

// StuckRun returns the finding for a run on the named instance that does not return.
func StuckRun(key, where string, at int64) Finding {
	return Finding{Kind: Stuck, Key: key, Detail: "its run on " + where + " was asked to stop and has not returned", At: at}
}

// Unowned returns the finding for work without an owner. why is the reason, unless nothing at all
// can be granted.
func (f Facts) Unowned(key, why string) Finding {
	return Finding{Kind: Unowned, Key: key, Detail: cmp.Or(f.obstacle(), why), After: Grace}
}

// failures summarizes consecutive failures.
func failures(count int, where string) string {
	if count <= 1 {
		return "it failed on " + where
	}
	return fmt.Sprintf("it failed %d times in a row, last on %s", count, where)
}

// nameOf returns the name by which operators know a holder.
func nameOf(who *fsm.Identity) string {
	return cmp.Or(who.Name, who.NodeID, who.InstanceID, "a client")
}

// obstacle returns what keeps all work from being granted, or "".
func (f Facts) obstacle() string {
	if f.Stale {
		return "this node has no contact with a leader, and work stops without a quorum"
	}
	return f.View.Cluster().GrantBarReason
}

// Wanted returns the finding for a key outside groups that an instance wants to run, if nobody
// holds it and it is not paused. A minimum hold is not a problem: it follows a run.
func (f Facts) Wanted(key string) []Finding {
	if f.View.SingletonPause(key) != nil {
		return nil
	}
	why := "every instance that wants it is draining, cordoned or unable to queue"
	var l *fsm.Lease // the first that has a holder, or else the last barred one
	for l = range f.View.LeasesOf(key) {
		if l.State != fsm.Barred {
			break
		}
	}
	if l != nil && !f.Stale {
		if l.State != fsm.Barred || l.LockDelay == 0 {
			return nil
		}
		why = fmt.Sprintf("its lock delay of %v is running", l.LockDelay)
	}
	return []Finding{f.Unowned(key, why)}
}

// unreleased returns the finding for a lease that its holder does not give up. A client of the
// HTTP API need not report stuck runs, so the runs of clients are also timed here.
func (f Facts) unreleased(l *fsm.Lease) (_ Finding, ok bool) {
	if l.Stuck != nil {
		return StuckRun(l.Key, nameOf(l.Who), l.Stuck.At), true
	}
	if l.State == fsm.Transferring {
		if s, live := f.View.Session(l.SessionID); live && s.Client {
			found := StuckRun(l.Key, nameOf(l.Who), 0)
			found.After = f.StopTimeout
			return found, true
		}
	}
	return Finding{}, false
}
