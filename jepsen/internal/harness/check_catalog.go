package harness

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Operations on the worker catalog. In their Op, Key is the key of the worker's lease, Token
// is the required etag (0 for any), Got is the etag in the response, and Worker holds the
// request or, for a show, the response.
const (
	KindCreate Kind = "create"
	KindStart  Kind = "start"
	KindStop   Kind = "stop"
	KindReload Kind = "reload"
	KindTag    Kind = "tag"
	KindDelete Kind = "delete"
	KindShow   Kind = "show" // linearizable
)

// finalReader is the caller that reads every worker after the cluster has settled. The value
// is stored in recordings.
const finalReader = "rest"

// WorkerSeen is a worker as it appears in a request, a response or an event.
type WorkerSeen struct {
	Name           string `json:"name,omitempty"`
	Source         string `json:"source,omitempty"` // the most recently requested source
	State          string `json:"state,omitempty"`
	StartRequested bool   `json:"start_requested,omitempty"`
	KeepsRunning   bool   `json:"keeps_running,omitempty"`
	Tags           string `json:"tags,omitempty"`  // k=v, sorted
	Error          string `json:"error,omitempty"` // the error type
}

// Worker states.
var (
	stateLoading    = fsm.WorkerLoading.String()
	stateStopped    = fsm.WorkerStopped.String()
	stateRunning    = fsm.WorkerRunning.String()
	stateLoadFailed = fsm.WorkerLoadFailed.String()
	stateFailed     = fsm.WorkerFailed.String()
)

// Worker event types, without the prefix "worker.".
const (
	workerCreated   = "created"
	workerRequested = "start_requested"
	workerWithdrawn = "start_withdrawn"
	workerLoaded    = "loaded"
	workerNotLoaded = "load_failed"
	workerStarted   = "started"
	workerStopped   = "stopped"
	workerReloading = "reloading"
	workerFailed    = "failed"
	workerDeleted   = "deleted"
)

// change is one update of a worker's record, which emits one or two events.
type change struct {
	revision uint64
	events   []string
	by       string        // the call that requested it, or "" if a load or a run ended
	seen     time.Duration // when it was first observed
	after    WorkerSeen
}

func (c *change) what() string { return strings.Join(c.events, "+") }

func (c *change) deleted() bool { return c.events[0] == workerDeleted }

// workerLifecycle is everything observed about one worker.
type workerLifecycle struct {
	key          string
	changes      []change
	calls        []Op
	changeByCall map[string]int // index into changes, by Op.By
	faults       []string       // illegal changes
	count        int            // number of events
}

// catalog groups the events and calls of the history by worker, sorted by key.
func (h *History) catalog() []*workerLifecycle {
	workers := map[string]*workerLifecycle{}
	of := func(key string) *workerLifecycle {
		if workers[key] == nil {
			workers[key] = &workerLifecycle{key: key, changeByCall: map[string]int{}}
		}
		return workers[key]
	}
	names := map[string]string{} // keys of created workers, by name
	for _, e := range h.log() {
		what, isWorker := strings.CutPrefix(e.Type, "worker.")
		if !isWorker || e.Worker == nil {
			continue
		}
		l := of(e.Key)
		l.count++
		if what == workerCreated {
			names[e.Worker.Name] = e.Key
		}
		l.add(&e, what, e.At)
	}
	for i := range h.Ops {
		o := h.Ops[i]
		if !o.ofCatalog() {
			continue
		}
		if o.Kind == KindCreate && o.Key == "" {
			o.Key = names[o.Worker.Name]
		}
		if o.Key != "" {
			l := of(o.Key)
			l.calls = append(l.calls, o)
		}
	}
	all := slices.Collect(maps.Values(workers))
	slices.SortFunc(all, func(a, b *workerLifecycle) int { return cmp.Compare(a.key, b.key) })
	for _, l := range all {
		l.walk()
	}
	return all
}

func (o *Op) ofCatalog() bool {
	switch o.Kind {
	case KindCreate, KindStart, KindStop, KindReload, KindTag, KindDelete, KindShow:
		return true
	}
	return false
}

// add appends an event. Events must be added in log order.
func (l *workerLifecycle) add(e *Event, what string, seen time.Duration) {
	if n := len(l.changes); n > 0 && l.changes[n-1].continues(e, what) {
		c := &l.changes[n-1]
		c.events, c.after, c.seen = append(c.events, what), *e.Worker, min(c.seen, seen)
		return
	}
	l.changes = append(l.changes, change{revision: e.Revision, events: []string{what}, by: e.By, seen: seen, after: *e.Worker})
}

// continues reports whether e belongs to change c. The revision alone does not decide that,
// because a log entry may hold several commands.
func (c *change) continues(e *Event, what string) bool {
	if c.revision != e.Revision || c.by != e.By || len(c.events) > 1 {
		return false
	}
	return c.events[0] == workerWithdrawn && what == workerStopped && c.by != "" ||
		c.events[0] == workerLoaded && what == workerStarted && c.by == ""
}

// walk replays the worker's changes, fills in the fields that events omit, and records illegal
// transitions.
func (l *workerLifecycle) walk() {
	var at *WorkerSeen // nil until the worker exists
	gone := false
	for i := range l.changes {
		c := &l.changes[i]
		if j, twice := l.changeByCall[c.by]; twice && c.by != "" {
			l.faultf(c, "call %s also caused %s at revision %d", c.by, l.changes[j].what(), l.changes[j].revision)
		}
		l.changeByCall[c.by] = i
		next, legal := transition(at, c)
		switch {
		case gone:
			l.faultf(c, "the worker was already deleted")
		case !legal && at == nil:
			l.faultf(c, "illegal as the first event")
		case !legal:
			l.faultf(c, "illegal transition from %s to %s", at.brief(), c.after.brief())
		}
		gone = c.deleted()
		c.after.KeepsRunning = next.KeepsRunning
		at = &c.after
	}
	delete(l.changeByCall, "")
}

func (l *workerLifecycle) faultf(c *change, format string, args ...any) {
	l.faults = append(l.faults, fmt.Sprintf("%s: revision %d, %s: ", l.key, c.revision, c.what())+fmt.Sprintf(format, args...))
}

// brief describes the state for a violation message.
func (w *WorkerSeen) brief() string {
	s := w.State
	if w.StartRequested {
		s += ", start requested"
	}
	if w.KeepsRunning {
		s += ", still running"
	}
	return s
}

// transition is the worker state machine. It returns the record after c and whether c is legal
// in state was, which is nil before the worker exists.
func transition(was *WorkerSeen, c *change) (next WorkerSeen, legal bool) {
	what := c.what()
	if was == nil {
		next = WorkerSeen{State: stateLoading, StartRequested: c.after.StartRequested}
		return next, what == workerCreated && c.after.State == stateLoading
	}
	next = WorkerSeen{State: was.State, StartRequested: was.StartRequested, KeepsRunning: was.KeepsRunning}
	loading := was.State == stateLoading
	wanted := was.State == stateRunning || was.KeepsRunning
	// stop applies the end of a run, requested or not.
	stop := func(state string) {
		next.KeepsRunning = false
		if !loading {
			next.State = state
		}
	}
	switch what {
	case workerRequested:
		legal = loading && !was.StartRequested
		next.StartRequested = true
	case workerWithdrawn:
		legal = was.StartRequested && !wanted
		next.StartRequested = false
	case workerWithdrawn + "+" + workerStopped:
		legal = was.StartRequested && wanted
		next.StartRequested = false
		stop(stateStopped)
	case workerLoaded: // no started event: either no start was requested, or it never stopped
		legal = loading && (!was.StartRequested || was.KeepsRunning)
		next = WorkerSeen{State: stateStopped}
		if was.KeepsRunning {
			next.State = stateRunning
		}
	case workerLoaded + "+" + workerStarted:
		legal = loading && was.StartRequested && !was.KeepsRunning
		next = WorkerSeen{State: stateRunning}
	case workerNotLoaded:
		legal = loading
		next.State = stateLoadFailed
		if was.KeepsRunning {
			next = WorkerSeen{State: stateRunning}
		}
	case workerStarted:
		legal = was.State == stateStopped || was.State == stateFailed
		next.State = stateRunning
	case workerStopped:
		legal = wanted && (!was.StartRequested || c.by == "") || was.State == stateFailed && c.by != ""
		stop(stateStopped)
	case workerFailed:
		legal = wanted && c.by == ""
		stop(stateFailed)
		next.StartRequested = was.StartRequested || loading && c.after.StartRequested // since state version 14
	case workerReloading:
		legal = !loading
		next.State, next.KeepsRunning = stateLoading, was.State == stateRunning
		next.StartRequested = was.StartRequested || was.State == stateFailed && c.after.StartRequested // since state version 14
	case workerDeleted:
		legal = true
		next = *was
	default:
		return next, false
	}
	// The deleted event shows the worker's previous state.
	return next, legal && c.after.State == next.State && c.after.StartRequested == next.StartRequested
}

// checkCatalogEvents checks that each transition of a worker has exactly one event, that the
// transitions are legal, and that every successful create, reload and delete has its event.
func checkCatalogEvents(h *History) Verdict {
	if len(h.Events) == 0 {
		return NewVerdict(CheckCatalogEvents, 0, nil) // a test history without readers
	}
	var faults []string
	checked := 0
	created := map[string]string{} // worker keys, by the call that created them
	for _, l := range h.catalog() {
		checked += l.count
		faults = append(faults, l.faults...)
		if len(l.changes) > 0 && l.changes[0].by != "" {
			if other, twice := created[l.changes[0].by]; twice {
				faults = append(faults, fmt.Sprintf("%s and %s were both created by %s", other, l.key, l.changes[0].by))
			}
			created[l.changes[0].by] = l.key
		}
		for i := range l.calls {
			o := &l.calls[i]
			_, hasEvent := l.changeByCall[o.By]
			must := o.Kind == KindCreate || o.Kind == KindReload || o.Kind == KindDelete
			switch {
			case o.Outcome == OK && must && !hasEvent:
				faults = append(faults, fmt.Sprintf("%s: %s call %s succeeded at %v but has no event", l.key, o.Kind, o.By, o.Return))
			case (o.Outcome == Refused || o.Outcome == Failed) && hasEvent:
				faults = append(faults, fmt.Sprintf("%s: %s call %s failed with %s at %v but has an event at revision %d", l.key, o.Kind, o.By, o.Code, o.Return, l.changes[l.changeByCall[o.By]].revision))
			}
		}
	}
	return NewVerdict(CheckCatalogEvents, checked, faults)
}
