package overlap

import (
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// maxHandovers limits the handovers that are remembered.
const maxHandovers = 16 << 10

// trackedNode is the leader's record of a node during one epoch of its reporter.
type trackedNode struct {
	protocol.Sender
	instance string
	epoch    uint64
	clock    clockMap
	last     lastReport
	// alive is an instant on the node's clock at which every run was still running that was
	// reported up to aliveSeq and has not since been reported as over.
	alive       time.Duration
	aliveSeq    uint64
	running     map[*trackedRun]struct{}
	unmapped    []*trackedRun // runs with an instant that is not mapped yet
	undecided   map[*trackedKey]struct{}
	lastHeard   time.Duration
	needsResend bool // there was no earlier record, and the node has not yet echoed a reply that requests its runs again
}

// isStale reports whether the report with this boot and number, or a newer one, has already
// arrived. Reports must be applied in order, or a finished run could count as still running.
func (n *trackedNode) isStale(boot, seq uint64) bool {
	return boot < n.Boot || boot == n.Boot && seq <= n.last.seq
}

// lastReport describes a node's newest report.
type lastReport struct {
	seq      uint64
	sent     time.Duration // the node's clock
	arrived  time.Duration // the leader's clock, as is answered
	answered time.Duration
	complete bool
}

// trackedRun is the leader's record of one run. began and ended are on the node's clock, start
// and end on the leader's.
type trackedRun struct {
	node           *trackedNode
	key            *trackedKey
	id, token, seq uint64 // seq is that of the report that introduced the run
	began, ended   time.Duration
	start, end     timeBounds
	startKnown     bool
	endKnown       bool
	over           bool
	rests          bool // the time after it is idle, and not a gap
	gapMeasured    bool // the gap before it was measured
	abandoned      bool // no updates are expected; end is an instant at which it was still running
	wasAbandoned   bool // its instants may be from different epochs
}

type finishedRun struct {
	*trackedRun
	at time.Duration
}

// trackedKey holds the recent runs of a key, oldest report first.
type trackedKey struct {
	name  string
	runs  []*trackedRun
	pairs [][2]*trackedRun // not yet decided
}

// leaderInterval returns r's interval on the leader's clock. Its start must be known.
func (r *trackedRun) leaderInterval() runInterval {
	s := runInterval{start: r.start, until: r.start}
	switch n := r.node; {
	case r.abandoned:
		s.until, s.final = r.end, true
	case r.endKnown:
		s.until, s.over, s.final = r.end, true, true
	case n.aliveSeq >= r.seq && n.alive > r.began:
		s.until = n.clock.at(n.alive)
	}
	return s
}

// localInterval returns r's interval on its node's clock.
func (r *trackedRun) localInterval() runInterval {
	s := runInterval{start: exactly(r.began), until: exactly(r.began)}
	switch n := r.node; {
	case r.over:
		s.until, s.over, s.final = exactly(r.ended), true, true
	case n.aliveSeq >= r.seq && n.alive > r.began:
		s.until = exactly(n.alive)
	}
	return s
}

// handoverLog maps the token of a grant to the token of the grant that ended in the same
// entry. Tokens are never reused.
type handoverLog struct {
	mu   sync.Mutex
	by   map[uint64]uint64 // nil while recording is off
	ring []uint64
	next int
}

// reset clears the log and turns recording on or off.
func (h *handoverLog) reset(on bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.by, h.ring, h.next = nil, nil, 0; on {
		h.by = map[uint64]uint64{}
	}
}

func (h *handoverLog) recording() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.by != nil
}

func (h *handoverLog) add(from, to uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.by == nil:
		return
	case len(h.ring) < maxHandovers:
		h.ring = append(h.ring, to)
	default:
		delete(h.by, h.ring[h.next])
		h.ring[h.next] = to
		h.next = (h.next + 1) % maxHandovers
	}
	h.by[to] = from
}

// from returns the token that was handed over to the given one, or 0 if unknown.
func (h *handoverLog) from(to uint64) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.by[to]
}
