package harness

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"
	"time"
)

// Never is the return time of an operation with an unknown outcome, and the stop time of a run
// that was still active when the recording ended.
const Never = time.Duration(math.MaxInt64)

// Kind is the type of a client operation.
type Kind string

const (
	KindAcquire Kind = "acquire" // Got: the token
	KindRelease Kind = "release" // Token: the grant to release
	KindRead    Kind = "read"    // linearizable; Got: the holder's token, 0 if the key is free
	KindOpen    Kind = "open"    // opens a session; Who names it
	KindClose   Kind = "close"   // closes a session
	KindRecord  Kind = "record"  // records a job execution, retried until answered; Got: the new total
	KindRepeat  Kind = "repeat"  // resends an answered record; Token: the first total, Got: the second
	KindTotal   Kind = "total"   // linearizable; Got: a job's total
)

// Outcome is the result of an operation.
type Outcome string

const (
	OK        Outcome = "ok"
	Refused   Outcome = "refused"   // rejected by the state machine; Code gives the reason
	Failed    Outcome = "failed"    // certainly not applied; reveals nothing about the state
	Uncertain Outcome = "uncertain" // may have been applied, or may be applied later
)

// Op is one operation of one client.
type Op struct {
	Stream  int           `json:"stream"`
	Node    string        `json:"node,omitempty"` // the node that received the request
	Kind    Kind          `json:"kind"`
	Key     string        `json:"key,omitempty"`
	Who     string        `json:"who,omitempty"`   // the caller: one holder in one session
	Token   uint64        `json:"token,omitempty"` // the token in the request
	Call    time.Duration `json:"call"`
	Return  time.Duration `json:"return"`
	Outcome Outcome       `json:"outcome"`
	Got     uint64        `json:"got,omitempty"` // the token in the response; for a refused acquire, the holder's if known
	Code    string        `json:"code,omitempty"`
	// By is a unique name for the call, which the cluster copies into the resulting events.
	By     string      `json:"by,omitempty"`
	Worker *WorkerSeen `json:"worker,omitempty"` // set for calls to the worker catalog
}

// Run is one execution of work under a grant.
type Run struct {
	Proc  string        `json:"proc"` // the process (or boot of a node) that ran it
	Node  string        `json:"node,omitempty"`
	Key   string        `json:"key"`
	Token uint64        `json:"token"`
	Start time.Duration `json:"start"`
	// Stop is when the work returned, or the last instant at which its process is known to
	// have been alive.
	Stop time.Duration `json:"stop"`
	// End is how the run ended, such as returned, crash, exit or open.
	End string `json:"end"`
	// Hung is when the work stopped making progress, or 0.
	Hung time.Duration `json:"hung,omitempty"`
	// Own marks a run of a client with its own session, as opposed to a node.
	Own bool `json:"own,omitempty"`
}

// Event is an event of the replicated stream, as received by a reader on one node.
type Event struct {
	Revision uint64        `json:"revision"`
	Position uint32        `json:"position"`
	Type     string        `json:"type"`
	Key      string        `json:"key,omitempty"`
	Token    uint64        `json:"token,omitempty"`
	Reason   string        `json:"reason,omitempty"`
	Instance string        `json:"instance,omitempty"`
	Node     string        `json:"node,omitempty"` // the node that the event concerns
	By       string        `json:"by,omitempty"`   // the caller that caused it
	Worker   *WorkerSeen   `json:"worker,omitempty"`
	Reader   string        `json:"reader"`
	At       time.Duration `json:"at"` // when the reader received it
	// Resync is set if the reader was notified that it missed events before this one.
	Resync bool `json:"resync,omitempty"`
}

func (e *Event) before(o *Event) int {
	return cmp.Or(cmp.Compare(e.Revision, o.Revision), cmp.Compare(e.Position, o.Position))
}

// Sample is the state hash of one node's replica at one revision.
type Sample struct {
	Node     string        `json:"node"`
	At       time.Duration `json:"at"`
	Revision uint64        `json:"revision"`
	Hash     string        `json:"hash"`
}

// Window is the time from the injection of a fault until it is healed.
type Window struct {
	Fault string        `json:"fault"`
	Nodes []string      `json:"nodes"`          // the affected nodes
	Keys  []string      `json:"keys,omitempty"` // keys that must not run during the window
	From  time.Duration `json:"from"`
	To    time.Duration `json:"to"`
	Text  string        `json:"text,omitempty"`
}

// SteadyState is a group as one replica showed it after the cluster had been undisturbed long
// enough for all moves to finish.
type SteadyState struct {
	Node     string        `json:"node"`
	At       time.Duration `json:"at"`
	Revision uint64        `json:"revision"`
	Group    string        `json:"group"`
	Assigner string        `json:"assigner"`
	// Wanted is the number of workloads that should run. Nobody lists those without an owner.
	Wanted int      `json:"wanted"`
	Nobody []string `json:"nobody,omitempty"`
	Shares []Share  `json:"shares"` // one per member
}

// Share is one instance's part of a group.
type Share struct {
	Instance string `json:"instance"`
	Has      int    `json:"has"` // number of workloads
	Draining bool   `json:"draining,omitempty"`
	Cordoned bool   `json:"cordoned,omitempty"`
}

// Note is one line of the timeline.
type Note struct {
	At   time.Duration `json:"at"`
	Node string        `json:"node,omitempty"`
	Text string        `json:"text"`
}

// History is everything observed during a run. Times are offsets from its start on the
// observer's monotonic clock.
type History struct {
	Meta    Meta
	Ops     []Op
	Runs    []Run
	Loads   []Loading // loads of catalog workers; simulation only
	Events  []Event
	Samples []Sample
	Rests   []SteadyState
	Windows []Window
	Notes   []Note

	Troubles []DiskFailure
	Listings []Listing
	activity Activity

	// The remaining fields are set only for real processes.
	Gauges []Gauge
	Exits  []Exit
	Leaves []Leave
	Found  []Finding

	index *index // see indexed
}

// Meta describes a run.
type Meta struct {
	Tier   string        `json:"tier"`
	Name   string        `json:"name"`
	Seed   int64         `json:"seed"`
	Nodes  []string      `json:"nodes"`
	Bounds Bounds        `json:"bounds"`
	Length time.Duration `json:"length"`
	Defect string        `json:"defect,omitempty"` // the name of the planted bug
	Setup  *Setup        `json:"setup,omitempty"`  // real processes only
	// Read is when the event log was last read to its end; 0 means the end of the recording.
	// Grants made after that, while the nodes stopped, are not recorded.
	Read time.Duration `json:"read,omitempty"`
}

// unread reports whether the run started after the log was last read.
func (h *History) unread(r *Run) bool { return h.Meta.Read > 0 && r.Start > h.Meta.Read }

// line is one line of history.jsonl. Exactly one field besides Type is set. Saved recordings
// must stay readable, so the JSON names in a history are frozen.
type line struct {
	Type   string       `json:"type"`
	Meta   *Meta        `json:"meta,omitempty"`
	Op     *Op          `json:"op,omitempty"`
	Run    *Run         `json:"run,omitempty"`
	Load   *Loading     `json:"load,omitempty"`
	Event  *Event       `json:"event,omitempty"`
	Sample *Sample      `json:"sample,omitempty"`
	Rest   *SteadyState `json:"rest,omitempty"`
	Window *Window      `json:"window,omitempty"`
	Note   *Note        `json:"note,omitempty"`
	Gauge  *Gauge       `json:"gauge,omitempty"`
	Exit   *Exit        `json:"exit,omitempty"`
	Leave  *Leave       `json:"leave,omitempty"`

	Finding *Finding     `json:"finding,omitempty"`
	Listing *Listing     `json:"listing,omitempty"`
	Trouble *DiskFailure `json:"trouble,omitempty"`

	Activity Activity `json:"activity,omitempty"`
}

// WriteJSONL writes the history as one JSON object per line, metadata first.
func (h *History) WriteJSONL(w io.Writer) error {
	out := bufio.NewWriter(w)
	enc := json.NewEncoder(out)
	var err error
	write := func(l line) {
		if err == nil {
			err = enc.Encode(&l)
		}
	}
	write(line{Type: "meta", Meta: &h.Meta})
	for i := range h.Ops {
		write(line{Type: "op", Op: &h.Ops[i]})
	}
	for i := range h.Runs {
		write(line{Type: "run", Run: &h.Runs[i]})
	}
	for i := range h.Loads {
		write(line{Type: "load", Load: &h.Loads[i]})
	}
	for i := range h.Events {
		write(line{Type: "event", Event: &h.Events[i]})
	}
	for i := range h.Samples {
		write(line{Type: "sample", Sample: &h.Samples[i]})
	}
	for i := range h.Rests {
		write(line{Type: "rest", Rest: &h.Rests[i]})
	}
	for i := range h.Windows {
		write(line{Type: "window", Window: &h.Windows[i]})
	}
	for i := range h.Notes {
		write(line{Type: "note", Note: &h.Notes[i]})
	}
	for i := range h.Gauges {
		write(line{Type: "gauge", Gauge: &h.Gauges[i]})
	}
	for i := range h.Exits {
		write(line{Type: "exit", Exit: &h.Exits[i]})
	}
	for i := range h.Leaves {
		write(line{Type: "leave", Leave: &h.Leaves[i]})
	}
	for i := range h.Found {
		write(line{Type: "finding", Finding: &h.Found[i]})
	}
	for i := range h.Troubles {
		write(line{Type: "trouble", Trouble: &h.Troubles[i]})
	}
	for i := range h.Listings {
		write(line{Type: "listing", Listing: &h.Listings[i]})
	}
	if len(h.activity) > 0 {
		write(line{Type: "activity", Activity: h.activity})
	}
	if err != nil {
		return fmt.Errorf("write history: %w", err)
	}
	return out.Flush()
}

// ReadJSONL reads a history written by [History.WriteJSONL].
func ReadJSONL(r io.Reader) (*History, error) {
	h := &History{}
	dec := json.NewDecoder(r)
	dec.DisallowUnknownFields()
	for n := 1; ; n++ {
		var l line
		if err := dec.Decode(&l); err == io.EOF {
			return h, nil
		} else if err != nil {
			return nil, fmt.Errorf("read history: line %d: %w", n, err)
		}
		switch {
		case l.Meta != nil:
			h.Meta = *l.Meta
		case l.Op != nil:
			h.Ops = append(h.Ops, *l.Op)
		case l.Run != nil:
			h.Runs = append(h.Runs, *l.Run)
		case l.Load != nil:
			h.Loads = append(h.Loads, *l.Load)
		case l.Event != nil:
			h.Events = append(h.Events, *l.Event)
		case l.Sample != nil:
			h.Samples = append(h.Samples, *l.Sample)
		case l.Rest != nil:
			h.Rests = append(h.Rests, *l.Rest)
		case l.Window != nil:
			h.Windows = append(h.Windows, *l.Window)
		case l.Note != nil:
			h.Notes = append(h.Notes, *l.Note)
		case l.Gauge != nil:
			h.Gauges = append(h.Gauges, *l.Gauge)
		case l.Exit != nil:
			h.Exits = append(h.Exits, *l.Exit)
		case l.Leave != nil:
			h.Leaves = append(h.Leaves, *l.Leave)
		case l.Trouble != nil:
			h.Troubles = append(h.Troubles, *l.Trouble)
		case l.Listing != nil:
			h.Listings = append(h.Listings, *l.Listing)
		case l.Activity != nil:
			h.activity = l.Activity
		case l.Finding != nil:
			h.Found = append(h.Found, *l.Finding)
		default:
			return nil, fmt.Errorf("read history: line %d: unknown type %q", n, l.Type)
		}
	}
}

// sortByTime sorts operations, runs, windows and notes by their start times.
func (h *History) sortByTime() {
	slices.SortStableFunc(h.Ops, func(a, b Op) int { return cmp.Compare(a.Call, b.Call) })
	slices.SortStableFunc(h.Runs, func(a, b Run) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortStableFunc(h.Windows, func(a, b Window) int { return cmp.Compare(a.From, b.From) })
	slices.SortStableFunc(h.Notes, func(a, b Note) int { return cmp.Compare(a.At, b.At) })
}
