package overlap

import (
	"sync"
	"time"

	"github.com/miwnode/miwnode/node/internal/consensus"
)

// maxHandovers bounds the grants of which it is known whom they came from.
const maxHandovers = 16 << 10

// trackedNode is a node in one epoch of its clock.
type trackedNode struct {
	consensus.Sender
	instance string
	epoch    uint64
	clock    clockMap
	last     lastReport
	// alive is an instant of the node's clock at which everything still ran that
	// reports up to aliveSeq had brought and no later one said to be over.
	alive       time.Duration
	aliveSeq    uint64
	running     map[*trackedRun]struct{}
	unmapped    []*trackedRun // an instant of theirs is not mapped yet
	undecided   map[*trackedKey]struct{}
	lastHeard   time.Duration
	needsResend bool // there was no record before this one, and no answer is known to have told the node so
}

// lastReport is the newest report of a node.
type lastReport struct {
	seq      uint64
	sent     time.Duration // the node's clock
	arrived  time.Duration // the leader's, as answered
	answered time.Duration
	complete bool
}

// trackedRun is one run. Its instants are of its node's clock, its spans of the leader's.
type trackedRun struct {
	node           *trackedNode
	key            *trackedKey
	id, token, seq uint64 // seq: of the report that brought it
	began, ended   time.Duration
	start, end     timeBounds
	startKnown     bool
	endKnown       bool
	over           bool
	gapMeasured    bool // the gap before it was measured
	abandoned      bool // no more will be known; end is an instant at which it still ran
	wasAbandoned   bool // it was lost once: its instants may be of different epochs
}

type finishedRun struct {
	*trackedRun
	at time.Duration
}

// trackedKey holds the recent runs of a key, oldest report first.
type trackedKey struct {
	name  string
	runs  []*trackedRun
	pairs [][2]*trackedRun // that are not judged yet
}

// runInterval is what is known of r on the leader's clock; its start must be.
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

// localInterval is what is known of r on its node's clock.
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

// handoverLog remembers from which grant a grant was passed on, by token, in
// the entry that ended the former. Tokens are never given twice.
type handoverLog struct {
	mu   sync.Mutex
	by   map[uint64]uint64 // nil: nothing is remembered
	ring []uint64
	next int
}

// reset forgets everything, and remembers from now on or not.
func (h *handoverLog) reset(on bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.by, h.ring, h.next = nil, nil, 0; on {
		h.by = map[uint64]uint64{}
	}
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

// from is 0 if it is not known.
func (h *handoverLog) from(to uint64) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.by[to]
}
