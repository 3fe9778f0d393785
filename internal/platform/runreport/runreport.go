// Package runreport lets a process report thousands of runs to the observer of miwnode torture
// over one connection.
package runreport

import (
	"encoding/json"
	"io"
	"sync"
	"time"
)

// Kinds of Message.
const (
	Start   = "start"
	Invalid = "invalid" // the run's lease is no longer valid; At is when it last was
	Stop    = "stop"
	Alive   = "alive" // all open runs were still running
)

// Message is one line of JSON in a report. The observer may be another release, so keep the names.
type Message struct {
	Kind  string
	At    time.Duration // see Now
	Run   int
	Key   string `json:",omitempty"` // only for Start, like Token
	Token uint64 `json:",omitempty"`
}

// Lease is the lease of a run.
type Lease interface {
	Key() string
	Token() uint64
	Valid() bool
}

// Reporter writes messages without buffering, so that they survive a SIGKILL.
type Reporter struct {
	mu    sync.Mutex
	out   *json.Encoder
	last  int
	valid map[int]*validRun
}

type validRun struct {
	lease Lease
	at    time.Duration // when the lease was last valid
}

// New returns a Reporter that writes to w.
func New(w io.Writer) *Reporter {
	return &Reporter{out: json.NewEncoder(w), valid: map[int]*validRun{}}
}

// Run calls work and reports it as a run, unless the lease is already invalid, as after a pause.
func (r *Reporter) Run(l Lease, work func()) {
	start := Now()
	if !l.Valid() {
		return
	}
	r.mu.Lock()
	r.last++
	id := r.last
	r.valid[id] = &validRun{l, start}
	r.send(Message{Kind: Start, At: start, Run: id, Key: l.Key(), Token: l.Token()})
	r.mu.Unlock()

	work()

	r.mu.Lock()
	defer r.mu.Unlock()
	stop := Now()
	r.check(id, stop)
	delete(r.valid, id)
	r.send(Message{Kind: Stop, At: stop, Run: id})
}

// Tick reports the leases that have become invalid, and that the process is alive.
func (r *Reporter) Tick() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := Now()
	for id := range r.valid {
		r.check(id, now)
	}
	r.send(Message{Kind: Alive, At: now})
}

// check takes a time from before it looks at the lease, so a pause cannot extend the validity.
func (r *Reporter) check(id int, now time.Duration) {
	switch run := r.valid[id]; {
	case run == nil:
	case run.lease.Valid():
		run.at = now
	default:
		delete(r.valid, id)
		r.send(Message{Kind: Invalid, At: run.at, Run: id})
	}
}

func (r *Reporter) send(m Message) {
	_ = r.out.Encode(m) // fails only once the observer is gone
}
