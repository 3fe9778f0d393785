package miwtest

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// Span is one run of a key, or one work that an [Observer] saw. Times are
// since the cluster was made.
type Span struct {
	Key   string
	Node  int
	Token uint64
	Start time.Duration
	End   time.Duration // 0 for one that goes on
}

// book keeps the spans of one sort and finds what must not be. It reads no clock.
type spanChecker struct {
	noun string // what a span is
	// shared: spans of one process under one token may overlap.
	shared bool

	mu        sync.Mutex
	histories map[string]*keyHistory
	open      []*trackedSpan // in the order of their starts
	dead      map[*Node]bool
}

// page is what happened under one key.
type keyHistory struct {
	spans   []*trackedSpan // those that counted, in the order of their starts
	highest *trackedSpan   // the one with the largest token
}

// entry is a Span and what it hangs on.
type trackedSpan struct {
	Span
	proc    *Node
	lease   string // its key
	session string
	counted bool // it is on its page
	// unheard: its process stands still, or did when its lease was lost.
	ignored  bool
	reported bool // a violation of it was reported
}

func newSpanChecker(noun string, shared bool) *spanChecker {
	return &spanChecker{noun: noun, shared: shared, histories: map[string]*keyHistory{}, dead: map[*Node]bool{}}
}

// begin opens a span. What a process does that stands still, or is dead, does
// not count.
func (c *spanChecker) begin(e *trackedSpan, paused bool) []Violation {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead[e.proc] {
		return nil
	}
	c.open = append(c.open, e)
	if e.ignored = paused; paused {
		return nil
	}
	return c.count(e, e.Start)
}

// count holds e, which begins or goes on at now, against all others of its key.
func (c *spanChecker) count(e *trackedSpan, now time.Duration) (found []Violation) {
	h := c.histories[e.Key]
	if h == nil {
		h = &keyHistory{highest: e}
		c.histories[e.Key] = h
	}
	for _, o := range c.open {
		if o == e || o.Key != e.Key || o.ignored || c.shared && o.proc == e.proc && o.Token == e.Token {
			continue
		}
		found = e.violates(Overlap, now, "a %s of %q %s while that on node %d (token %d), begun at %v, goes on",
			c.noun, e.Key, e.where(), o.Node, o.Token, round(o.Start))
		break
	}
	if o := h.highest; found == nil && (o.Token > e.Token || o.Token == e.Token && o.proc != e.proc) {
		found = e.violates(TokenOrder, now, "a %s of %q %s after one on node %d with token %d: hand Lease.Token to what is written to, and have that refuse smaller ones",
			c.noun, e.Key, e.where(), o.Node, o.Token)
	}
	if e.Token > h.highest.Token {
		h.highest = e
	}
	if !e.counted {
		e.counted = true
		h.spans = append(h.spans, e)
	}
	return found
}

func (e *trackedSpan) where() string { return fmt.Sprintf("is on node %d (token %d)", e.Node, e.Token) }

func (e *trackedSpan) violates(k Kind, at time.Duration, format string, args ...any) []Violation {
	e.reported = true
	return []Violation{{Kind: k, Key: e.Key, Node: e.Node, At: at, Text: fmt.Sprintf(format, args...)}}
}

// end closes a span; closing it again changes nothing.
func (c *spanChecker) end(e *trackedSpan, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(c.open, e); i >= 0 {
		e.End = now
		c.open = slices.Delete(c.open, i, i+1)
	}
}

// kill ends all that a process does, for good.
func (c *spanChecker) kill(proc *Node, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dead[proc] = true
	c.open = slices.DeleteFunc(c.open, func(e *trackedSpan) bool {
		if e.proc != proc {
			return false
		}
		e.End = now
		return true
	})
}

// pause has nothing of a process counted until it goes on.
func (c *spanChecker) pause(proc *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		e.ignored = e.ignored || e.proc == proc
	}
}

// resume has those spans of a process counted again whose lease is valid. The
// others stay unheard: they should end in a moment.
func (c *spanChecker) resume(proc *Node, now time.Duration, valid func(*trackedSpan) bool) (found []Violation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		if e.proc != proc || !valid(e) {
			continue
		}
		e.ignored = false
		if !e.counted {
			e.Start = now
		}
		found = append(found, c.count(e, now)...)
	}
	return found
}

// overdue reports what goes on although its lease may pass on: all that which
// picks and that was not reported before.
func (c *spanChecker) overdue(now time.Duration, which func(*trackedSpan) bool) (found []Violation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		if e.reported || !which(e) {
			continue
		}
		found = append(found, e.violates(Overdue, now, "a %s of %q %s, begun at %v, goes on although its lease is lost and may be granted elsewhere: it must end when Lease.Context does, within the stop budget",
			c.noun, e.Key, e.where(), round(e.Start))...)
	}
	return found
}

// running returns the node with an open span of the key, -1 for none.
func (c *spanChecker) running(key string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range slices.Backward(c.open) {
		if e.Key == key && !e.ignored {
			return e.Node
		}
	}
	return -1
}

// keys returns the keys with an open span on the node, sorted; those of the
// nodes themselves are nobody's business.
func (c *spanChecker) keys(node int) (keys []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		if e.Node == node && !e.ignored && !slices.Contains(keys, e.Key) && !strings.HasPrefix(e.Key, "miw/") {
			keys = append(keys, e.Key)
		}
	}
	slices.Sort(keys)
	return keys
}

// number is how many spans of a key counted.
func (c *spanChecker) spanCount(key string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.histories[key]; h != nil {
		return len(h.spans)
	}
	return 0
}

// list returns the spans of a key that counted, in the order of their starts.
func (c *spanChecker) list(key string) (all []Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.histories[key]; h != nil {
		for _, e := range h.spans {
			all = append(all, e.Span)
		}
	}
	return all
}
