package fsm

import "github.com/miwnode/miwnode/internal/base/stateversion"

// EventID orders events by the revision of their entry, then by their position in it, counted
// from 1.
type EventID struct {
	Revision uint64
	Position uint32
}

// AfterRevision returns the ID to resume from for a reader that has seen the state at the
// given revision.
func AfterRevision(revision uint64) EventID { return EventID{revision, ^uint32(0)} }

// Less reports whether a comes before b.
func (a EventID) Less(b EventID) bool {
	return a.Revision < b.Revision || a.Revision == b.Revision && a.Position < b.Position
}

// EventType is the kind of an Event. The numbers are stored in snapshots, so they are
// append-only.
type EventType uint8

// Event types.
const (
	EventSessionOpened        EventType = 1
	EventSessionClosed        EventType = 2
	EventSessionExpired       EventType = 3
	EventInstanceJoined       EventType = 4
	EventInstanceLeft         EventType = 5
	EventInstanceDraining     EventType = 6
	EventInstanceUndrained    EventType = 7
	EventInstanceCordoned     EventType = 8
	EventInstanceUncordoned   EventType = 9
	EventLeaseGranted         EventType = 10
	EventLeaseTransferring    EventType = 11
	EventLeaseRevoked         EventType = 12 // the holder must stop
	EventLeaseEnded           EventType = 13
	EventLeaseUnbarred        EventType = 14 // neither a lock delay nor a minimum hold bars the key any longer
	EventMemberAdded          EventType = 15
	EventMemberPromoted       EventType = 16
	EventMemberDemoted        EventType = 17
	EventMemberRemoved        EventType = 18
	EventLeaderChanged        EventType = 19
	EventVersionRaised        EventType = 20
	EventGroupUpdated         EventType = 21 // Note.Reason names the change
	EventGroupPlanned         EventType = 22 // Note.Number is the number of assignments that changed something
	EventWorkloadAssigned     EventType = 23 // granted to Who by a group
	EventWorkloadMoved        EventType = 24 // granted to Who, the named successor
	EventWorkloadPreparing    EventType = 25 // Note.To prepares while Who keeps running
	EventWorkloadKept         EventType = 26 // the move was canceled; Who keeps the workload
	EventWorkloadPaused       EventType = 27
	EventWorkloadResumed      EventType = 28
	EventWorkloadPinned       EventType = 29
	EventWorkloadUnpinned     EventType = 30
	EventWorkloadStuck        EventType = 31 // the run was asked to stop and has not returned
	EventWorkloadFailed       EventType = 32 // a run or a successor's preparation failed
	EventJobRecorded          EventType = 33 // Note.Reason is the outcome, Note.Number the total
	EventLeaseOverlap         EventType = 34 // two runs definitely overlapped, for Note.Number nanoseconds
	EventWorkerCreated        EventType = 35 // Worker.StartRequested is set if it starts once loaded
	EventWorkerLoaded         EventType = 36
	EventWorkerLoadFailed     EventType = 37
	EventWorkerReloading      EventType = 38
	EventWorkerStartRequested EventType = 39 // the worker is still loading
	EventWorkerStartWithdrawn EventType = 40
	EventWorkerStarted        EventType = 41
	EventWorkerStopped        EventType = 42
	EventWorkerFailed         EventType = 43
	EventWorkerDeleted        EventType = 44
	EventLeaseSlept           EventType = 45 // the holder's host was suspended for Note.Number nanoseconds
	EventScheduleDefined      EventType = 46 // Note.Reason is the expression and its zone, Note.Number the cursor
	EventScheduleTriggered    EventType = 47
	EventScheduleDeleted      EventType = 48
)

var eventNames = [...]string{
	EventSessionOpened:        "session.opened",
	EventSessionClosed:        "session.closed",
	EventSessionExpired:       "session.expired",
	EventInstanceJoined:       "instance.joined",
	EventInstanceLeft:         "instance.left",
	EventInstanceDraining:     "instance.draining",
	EventInstanceUndrained:    "instance.undrained",
	EventInstanceCordoned:     "instance.cordoned",
	EventInstanceUncordoned:   "instance.uncordoned",
	EventLeaseGranted:         "lease.granted",
	EventLeaseTransferring:    "lease.transferring",
	EventLeaseRevoked:         "lease.revoked",
	EventLeaseEnded:           "lease.ended",
	EventLeaseUnbarred:        "lease.unbarred",
	EventMemberAdded:          "member.added",
	EventMemberPromoted:       "member.promoted",
	EventMemberDemoted:        "member.demoted",
	EventMemberRemoved:        "member.removed",
	EventLeaderChanged:        "leader.changed",
	EventVersionRaised:        "version.raised",
	EventGroupUpdated:         "group.updated",
	EventGroupPlanned:         "group.planned",
	EventWorkloadAssigned:     "workload.assigned",
	EventWorkloadMoved:        "workload.moved",
	EventWorkloadPreparing:    "workload.preparing",
	EventWorkloadKept:         "workload.kept",
	EventWorkloadPaused:       "workload.paused",
	EventWorkloadResumed:      "workload.resumed",
	EventWorkloadPinned:       "workload.pinned",
	EventWorkloadUnpinned:     "workload.unpinned",
	EventWorkloadStuck:        "workload.stuck",
	EventWorkloadFailed:       "workload.failed",
	EventJobRecorded:          "job.recorded",
	EventLeaseOverlap:         "lease.overlap",
	EventWorkerCreated:        "worker.created",
	EventWorkerLoaded:         "worker.loaded",
	EventWorkerLoadFailed:     "worker.load_failed",
	EventWorkerReloading:      "worker.reloading",
	EventWorkerStartRequested: "worker.start_requested",
	EventWorkerStartWithdrawn: "worker.start_withdrawn",
	EventWorkerStarted:        "worker.started",
	EventWorkerStopped:        "worker.stopped",
	EventWorkerFailed:         "worker.failed",
	EventWorkerDeleted:        "worker.deleted",
	EventLeaseSlept:           "lease.slept",
	EventScheduleDefined:      "schedule.defined",
	EventScheduleTriggered:    "schedule.triggered",
	EventScheduleDeleted:      "schedule.deleted",
}

// String returns the name used in the HTTP API.
func (t EventType) String() string {
	if t.known() {
		return eventNames[t]
	}
	return "unknown"
}

func (t EventType) known() bool { return t != 0 && int(t) < len(eventNames) }

// Event is one state transition. It is immutable and never contains a session ID.
type Event struct {
	ID    EventID
	At    int64 // Unix nanoseconds; informational
	Key   string
	Token uint64
	Who   *Identity // never nil
	Note  *Note     // never nil
	// Worker describes the worker in a worker event, and Key is then its lease key. It is nil
	// in other events.
	Worker *WorkerNote
	Type   EventType
	// EndReason is set in lease.ended, session.closed, session.expired and instance.left.
	EndReason EndReason

	declared bool // a grant of declared work began or ended; set from stateversion.Classes
}

// WorkerNote describes a worker after a transition or, in worker.deleted, before it. It is
// immutable.
type WorkerNote struct {
	Name           string
	Runtime        string
	State          WorkerState
	StartRequested bool
	Error          *WorkerError // set in worker.load_failed and worker.failed
}

// emit assigns e an ID and appends it to the ring and the Outcome.
func (s *State) emit(e Event) {
	s.position++
	e.ID = EventID{s.cluster.revision, s.position}
	e.At = s.stamp
	if e.Who == nil {
		e.Who = nobody
	}
	if e.Note == nil {
		e.Note = noNote
	}
	s.usage.add(e.cost())
	for s.events.full() || s.ringTooLarge(eventTable) {
		oldest := s.events.pop()
		s.usage.remove(oldest.cost())
		s.cluster.dropped = oldest.ID
		if s.cluster.version >= stateversion.Classes && oldest.archived() {
			s.archive.add(oldest)
		}
	}
	s.outcome.Events = append(s.outcome.Events, s.events.push(e))
}
