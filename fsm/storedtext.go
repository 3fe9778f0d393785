package fsm

import (
	"strings"
	"time"
)

// This file reads the facts that the log carries inside text. No other code may parse them. The
// replicated state and the nodes of other releases depend on the formats, so they never change. A new
// fact gets a field in the next state version instead.

// HolderKind is what a holder acquires its key for. It is stored as a prefix of the holder's name.
type HolderKind uint8

// The kinds of holders.
const (
	HolderLock   HolderKind = iota // any other name
	HolderRunner                   // a singleton that competes by its place in the queue
	HolderSpread                   // a singleton that competes by the work of its node
	HolderOnce                     // work that runs once; releases up to 0.4.0 stored it as HolderRunner
	HolderJob                      // a command that runs from time to time
	HolderSlot                     // a command that waits for a slot of its key, as a singleton does for the key
)

// Prefix returns what the names of such holders begin with. That is "" for HolderLock.
func (k HolderKind) Prefix() string {
	return [...]string{"", "runner-", "runner-spread-", "runner-once-", "miw-job-", "miw-job-slot-"}[k]
}

// HolderKindOf returns the kind of the holder with the given name.
func HolderKindOf(name string) HolderKind {
	for k := HolderSlot; k > HolderLock; k-- { // a prefix comes after the shorter ones that it extends
		if strings.HasPrefix(name, k.Prefix()) {
			return k
		}
	}
	return HolderLock
}

// IsSingleton reports whether such a holder can be paused and moved.
func (k HolderKind) IsSingleton() bool {
	return k == HolderRunner || k == HolderSpread || k == HolderSlot
}

// isDeclared reports whether the key of such a holder should always have an owner.
func (k HolderKind) isDeclared() bool {
	return k == HolderRunner || k == HolderSpread || k == HolderOnce
}

// Kind returns the kind of the lease's holder. The grants of a group have HolderLock.
func (l *Lease) Kind() HolderKind { return HolderKindOf(l.Holder) }

func (w *Waiter) kind() HolderKind { return HolderKindOf(w.Holder) }

// moveMark begins the reason of the transfer with which an operator moves a singleton.
const moveMark = "singleton move"

// MoveReason returns the reason of such a transfer, given the operator's, which may be empty.
func MoveReason(reason string) string {
	if reason == "" {
		return moveMark
	}
	return Clip(moveMark+": "+reason, MaxReasonBytes)
}

// Move reports whether the note is that of a transfer whose reason came from [MoveReason].
func (n *Note) Move() bool { return n.Reason == moveMark || strings.HasPrefix(n.Reason, moveMark+": ") }

// stallMark begins the text of every failure that a stall causes. Nodes and clients write it.
const stallMark = "stalled: "

// StallOf reports whether a stall caused the failure with the given text. timeout is the stall timeout
// of the work, or 0 if the text does not give it.
func StallOf(failure string) (timeout time.Duration, stalled bool) {
	cause, stalled := strings.CutPrefix(failure, stallMark)
	if rest, timed := strings.CutPrefix(cause, "no heartbeat for "); stalled && timed {
		text, _, _ := strings.Cut(rest, ",")
		timeout, _ = time.ParseDuration(text)
	}
	return timeout, stalled
}

// Stall is [StallOf] for the last failure.
func (f *Failure) Stall() (timeout time.Duration, stalled bool) { return StallOf(f.Error) }
