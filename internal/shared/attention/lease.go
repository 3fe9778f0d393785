package attention

import (
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/slotkey"
)

const (
	// recoveredAfter is how long a key outside groups stays listed after a failure, and after
	// the start of the retry. It matches the default for workloads.
	recoveredAfter = time.Minute
	// maxKeys limits each set of keys that is followed or examined.
	maxKeys = 10_000
)

// leaseWatch finds the leases that need attention by following the events, because there are too
// many leases to scan, and only an event records a failure outside a group.
type leaseWatch struct {
	cursor   fsm.EventID
	stopping map[string]bool // keys whose lease is unreleased
	failed   map[string]*keyFailure
	crashed  crashWatch
}

// keyFailure is the latest of the consecutive failures of a key.
type keyFailure struct {
	Finding
	count   int
	token   uint64
	retried bool
	until   time.Duration // on the monotonic clock
}

// advance reads the new events. Unless live is set they may be old, and only their timestamps
// can tell.
func (w *leaseWatch) advance(f Facts, now time.Duration, live bool) {
	events, whole := f.View.Events(w.cursor)
	w.cursor = fsm.AfterRevision(f.View.Revision())
	if !whole {
		for l := range f.View.Leases("", "") {
			w.noteLease(f, l)
		}
	}
	for e := range events {
		at := now
		if !live {
			at -= f.Now.Sub(time.Unix(0, e.At)).Abs()
		}
		if now-at < minCrashes*crashMemory { // older crashes would only fill the set
			w.crashed.note(e, at)
		}
		until := at + recoveredAfter
		switch e.Type {
		case fsm.EventWorkloadStuck, fsm.EventLeaseTransferring:
			if l, ok := f.View.Lease(e.Key); ok {
				w.noteLease(f, l)
			}
		case fsm.EventWorkloadFailed:
			if until > now && !inGroup(f.View, e.Key) {
				w.noteFailure(e, until)
			}
		case fsm.EventLeaseGranted:
			if last := w.failed[e.Key]; last != nil && !last.retried {
				last.retried, last.until = true, until
			}
		case fsm.EventLeaseEnded:
			if last := w.failed[e.Key]; last != nil && e.Token > last.token && e.EndReason == fsm.EndReleased {
				delete(w.failed, e.Key) // a later run ended without a failure
			}
		}
	}
}

func (w *leaseWatch) noteLease(f Facts, l *fsm.Lease) {
	if _, ok := f.unreleased(l); ok && len(w.stopping) < maxKeys {
		w.stopping[l.Key] = true
	}
}

func (w *leaseWatch) noteFailure(e *fsm.Event, until time.Duration) {
	count := 1
	if last := w.failed[e.Key]; last != nil {
		if count = last.count; e.Token != last.token {
			count++
		}
	} else if len(w.failed) >= maxKeys {
		return
	}
	w.failed[e.Key] = &keyFailure{Finding: Failed(e.Key, failures(count, nameOf(e.Who)), e.Note.Reason, e.At), count: count, token: e.Token, until: until}
}

// inGroup reports whether a group accounts for the failures of key.
func inGroup(v *fsm.View, key string) bool {
	name, workload, nested := strings.Cut(key, "/")
	g, ok := v.Group(name)
	if !ok || !nested {
		return false
	}
	_, wanted := g.Wanted(workload)
	return wanted || name == fsm.WorkersGroup || name == fsm.SchedulesGroup
}

// pausedSingleton reports whether key is that of a paused singleton, or of one of its slots.
func pausedSingleton(v *fsm.View, key string) bool {
	requested, _, slot := slotkey.Split(key)
	return v.SingletonPause(key) != nil || slot && v.SingletonPause(requested) != nil
}

// findings returns the current findings, and forgets the keys that have recovered.
func (w *leaseWatch) findings(f Facts, now time.Duration) (all []Finding) {
	all = w.crashed.findings(f.View, now)
	for key := range w.stopping {
		if l, ok := f.View.Lease(key); ok {
			if found, ok := f.unreleased(l); ok {
				all = append(all, found)
				continue
			}
		}
		delete(w.stopping, key)
	}
	for key, last := range w.failed {
		if now < last.until && !pausedSingleton(f.View, key) {
			all = append(all, last.Finding)
		} else {
			delete(w.failed, key)
		}
	}
	return all
}

// examineQueues returns the findings for keys that have waiters and no holder. A free key goes to
// its first eligible waiter at once, so only the others are examined.
func (f Facts) examineQueues() (all []Finding) {
	blocked, examined := f.obstacle() != "", 0
	for s := range f.View.Sessions() {
		if !s.Client || !blocked && !s.Draining() && !s.Cordoned() {
			continue // a node has a source for each singleton
		}
		for key := range s.Awaited() {
			if examined++; examined > maxKeys {
				return all
			}
			all = append(all, f.Wanted(key)...)
		}
	}
	return all
}
