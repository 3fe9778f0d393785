package fsm

import (
	"iter"
	"sort"
)

// Limits of the eventArchive.
const (
	archiveSize     = 16_384
	maxArchiveBytes = 4 << 20
)

// eventArchive holds the newest of the archived events that have left the ring of all events.
type eventArchive struct {
	ring[Event]
	bytes int
}

func (a *eventArchive) add(e *Event) {
	a.bytes += e.cost().bytes
	for a.full() || a.bytes > maxArchiveBytes {
		a.bytes -= a.pop().cost().bytes
	}
	a.push(*e)
}

// archived reports whether e outlives the ring. Events that an application can cause with each of its
// requests do not.
func (e *Event) archived() bool {
	switch e.Type {
	case EventLeaseGranted, EventLeaseEnded:
		return e.declared
	case EventLeaseUnbarred, EventSessionOpened, EventSessionClosed, EventSessionExpired, EventJobRecorded:
		return false
	}
	return true
}

// RetainedEvents is like [View.Events], but starts with the events of declared work and of the
// cluster that are kept after their eviction from the ring, from state version 13. Other events before
// [View.OldestEvent] are missing.
func (v *View) RetainedEvents(since EventID) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		for _, r := range []*ring[Event]{&v.archive.ring, &v.events} {
			for e := range eventsAfter(r, since) {
				if !yield(e) {
					return
				}
			}
		}
	}
}

func eventsAfter(r *ring[Event], since EventID) iter.Seq[*Event] {
	return r.from(sort.Search(r.len(), func(i int) bool { return since.Less(r.at(i).ID) }))
}
