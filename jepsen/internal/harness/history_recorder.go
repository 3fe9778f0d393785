package harness

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Recorder collects a history. Its clock is the observer's clock, from which all times are
// taken.
type Recorder struct {
	base time.Time

	mu     sync.Mutex
	h      History             // guarded by mu
	stream int                 // guarded by mu; the last stream ID assigned
	open   map[*RunHandle]bool // guarded by mu; runs that have not stopped
	dead   map[string]bool     // guarded by mu; processes that can never act again
	paused map[string]bool     // guarded by mu; processes that cannot act at present
	closed bool                // guarded by mu

	uncertain int      // guarded by mu; operations with an unknown outcome
	grants    int      // guarded by mu; grants seen by any reader
	newest    Event    // guarded by mu; the newest event seen by any reader
	holds     []string // guarded by mu; the keys of crash holds that EndHolds has yet to see

	// Every reader receives every event, so equal ones are stored once until Finish.
	events   map[Event]*Event // guarded by mu; the first copy, by its content without Reader and At
	receipts []receipt        // guarded by mu
}

// receipt is the arrival of an event at a reader.
type receipt struct {
	event  *Event
	reader string
	at     time.Duration
}

// NewRecorder returns a recorder whose time starts now.
func NewRecorder(meta Meta) *Recorder {
	return &Recorder{base: time.Now(), h: History{Meta: meta}, open: map[*RunHandle]bool{}, dead: map[string]bool{}, paused: map[string]bool{}, events: map[Event]*Event{}}
}

// Now returns the time on the observer's clock.
func (r *Recorder) Now() time.Duration { return time.Since(r.base) }

// Stream is a sequence of operations that never overlap. An operation with an unknown outcome
// never returns, so the stream continues under a new ID after one.
type Stream struct {
	r   *Recorder
	id  int
	who string
}

// Stream returns a new stream for the caller named who.
func (r *Recorder) Stream(who string) *Stream {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stream++
	return &Stream{r: r, id: r.stream, who: who}
}

// Pending is an operation in flight.
type Pending struct {
	s  *Stream
	op Op
}

// Call records that op is about to be sent.
func (s *Stream) Call(op Op) *Pending {
	op.Stream, op.Call = s.id, s.r.Now()
	if op.Who == "" {
		op.Who = s.who
	}
	return &Pending{s: s, op: op}
}

func (p *Pending) end(o Outcome, got uint64, code string) {
	r := p.s.r
	p.op.Return, p.op.Outcome, p.op.Got, p.op.Code = r.Now(), o, got, code
	if o == Uncertain {
		p.op.Return = Never
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if o == Uncertain {
		r.stream++
		p.s.id = r.stream
		if p.op.Kind == KindRead {
			return // a read without a response reveals nothing
		}
		r.uncertain++
	}
	if o == Failed && p.op.Kind == KindRead {
		return
	}
	if !r.closed {
		r.h.Ops = append(r.h.Ops, p.op)
	}
}

// OK completes the operation successfully. got is the token in the response.
func (p *Pending) OK(got uint64) { p.end(OK, got, "") }

// Refused completes the operation as rejected by the state machine. got is the holder's token,
// if known.
func (p *Pending) Refused(code string, got uint64) { p.end(Refused, got, code) }

// Failed completes the operation as certainly not applied. Failed reads are not recorded.
func (p *Pending) Failed(code string) { p.end(Failed, 0, code) }

// Uncertain records the operation without a return time.
func (p *Pending) Uncertain(code string) { p.end(Uncertain, 0, code) }

// RunHandle is a run that has started.
type RunHandle struct {
	r     *Recorder
	run   Run
	valid func() bool
	// away is set while the run's process is paused. That time does not count as running.
	away bool
}

// Start records that work starts in a process. It returns nil if the process was killed: in a
// simulation its goroutines continue, but nothing they do counts.
//
// valid reports whether the work's lease is still valid. It is called when a paused process
// resumes, where real work must make the same check. A nil valid means always valid.
func (r *Recorder) Start(run Run, valid func() bool) *RunHandle {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.dead[run.Proc] || r.closed {
		return nil
	}
	run.Start, run.Stop, run.End = r.Now(), Never, "open"
	h := &RunHandle{r: r, run: run, valid: valid, away: r.paused[run.Proc]}
	r.open[h] = true
	return h
}

// Stop records that the work has returned. Only the first call has an effect.
func (h *RunHandle) Stop() {
	if h == nil {
		return
	}
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	if h.r.open[h] {
		h.r.close(h, "returned")
		delete(h.r.open, h)
	}
}

// close records the current interval of a run. The caller must hold r.mu.
func (r *Recorder) close(h *RunHandle, end string) {
	if h.away {
		return
	}
	run := h.run
	run.Stop, run.End = r.Now(), end
	r.h.Runs = append(r.h.Runs, run)
}

// Pause records that proc is paused. Its runs do not count until Resume.
func (r *Recorder) Pause(proc string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.paused[proc] = true
	for h := range r.open {
		if h.run.Proc == proc && !h.away {
			r.close(h, "paused")
			h.away = true
		}
	}
}

// Resume records that proc continues. A run whose lease has become invalid does not continue,
// because correct work checks its lease before it acts.
func (r *Recorder) Resume(proc string) {
	r.mu.Lock()
	var away []*RunHandle
	delete(r.paused, proc)
	for h := range r.open {
		if h.run.Proc == proc && h.away {
			away = append(away, h)
		}
	}
	r.mu.Unlock()
	for _, h := range away {
		valid := h.valid == nil || h.valid() // may call into the node, so mu must not be held
		r.mu.Lock()
		switch {
		case !r.open[h]:
		case valid:
			h.away, h.run.Start = false, r.Now()
		default:
			delete(r.open, h)
		}
		r.mu.Unlock()
	}
}

// Kill records that proc is dead from this instant. Its runs stop now, and any that it starts
// later are ignored.
func (r *Recorder) Kill(proc, end string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dead[proc] = true
	for h := range r.open {
		if h.run.Proc == proc {
			r.close(h, end)
			delete(r.open, h)
		}
	}
}

// Dead reports whether proc was killed.
func (r *Recorder) Dead(proc string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.dead[proc]
}

// AddRun records a run whose times were measured elsewhere on the observer's clock.
func (r *Recorder) AddRun(run Run) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Runs = append(r.h.Runs, run)
}

// update calls change with the mutex held, unless the history is complete.
func (r *Recorder) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		change()
	}
}

// Event records an event that a reader received.
func (r *Recorder) Event(e Event) {
	r.update(func() {
		e.At = r.Now()
		content := e
		content.Reader, content.At = "", 0
		first := r.events[content]
		if first == nil {
			first = new(e)
			r.events[content] = first
			if e.Type == eventPaused && e.By == fsm.ByCrashHold {
				r.holds = append(r.holds, e.Key)
			}
		}
		r.receipts = append(r.receipts, receipt{first, e.Reader, e.At})
		if r.newest.before(&e) < 0 {
			r.newest = e
			if e.Type == eventGranted {
				r.grants++
			}
		}
	})
}

// Sample records the state hash of a node's replica.
func (r *Recorder) Sample(node string, revision uint64, hash string) {
	r.update(func() {
		r.h.Samples = append(r.h.Samples, Sample{Node: node, At: r.Now(), Revision: revision, Hash: hash})
	})
}

// Rest records the steady state of a group.
func (r *Recorder) Rest(s SteadyState) {
	r.update(func() {
		s.At = r.Now()
		r.h.Rests = append(r.h.Rests, s)
	})
}

// Trouble records that a disk write failed in a process. The returned function updates the
// record.
func (r *Recorder) Trouble(t DiskFailure) (change func(func(t *DiskFailure))) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := len(r.h.Troubles)
	t.At, t.Said, t.Ended = r.Now(), Never, Never
	r.h.Troubles = append(r.h.Troubles, t)
	return func(f func(t *DiskFailure)) {
		r.update(func() { f(&r.h.Troubles[i]) })
	}
}

// Fault records the start of a fault. The returned function records its end.
func (r *Recorder) Fault(name string, nodes []string, text string) (healed func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.window(Window{Fault: name, Nodes: nodes, Text: text})
}

// Kept records that key is withheld from all instances. The returned function records the end
// of that period.
func (r *Recorder) Kept(name, key, text string) (over func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.window(Window{Fault: name, Keys: []string{key}, Text: text})
}

// window opens a window. The caller must hold r.mu.
func (r *Recorder) window(w Window) (over func()) {
	i := len(r.h.Windows)
	w.From, w.To = r.Now(), Never
	r.h.Windows = append(r.h.Windows, w)
	return func() {
		r.update(func() { r.h.Windows[i].To = r.Now() })
	}
}

// Notef adds a line to the timeline.
func (r *Recorder) Notef(node, format string, args ...any) {
	r.update(func() {
		r.h.Notes = append(r.h.Notes, Note{At: r.Now(), Node: node, Text: fmt.Sprintf(format, args...)})
	})
}

// ReadUntil records that the event log is about to be read to its end for the last time. Later
// grants are unknown to the checks.
func (r *Recorder) ReadUntil() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Meta.Read = r.Now()
}

// Finish closes the recording and returns the history. Runs that are still active stop now,
// with End set to "open".
func (r *Recorder) Finish() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	for h := range r.open {
		r.close(h, "open")
	}
	clear(r.open)
	r.closed = true
	r.h.Events = slices.Grow(r.h.Events, len(r.receipts))
	for _, got := range r.receipts {
		e := *got.event
		e.Reader, e.At = got.reader, got.at
		r.h.Events = append(r.h.Events, e)
	}
	r.events, r.receipts = nil, nil
	r.h.Meta.Length = r.Now()
	r.h.sortByTime()
	h := r.h
	return &h
}
