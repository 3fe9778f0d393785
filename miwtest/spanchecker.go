package miwtest

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// Span is one run of a key, or one operation seen by an [Observer]. Times are relative to the
// creation of the cluster.
type Span struct {
	Key   string
	Node  int
	Token uint64
	Start time.Duration
	End   time.Duration // 0 while the span is open
}

// spanChecker records spans of one kind, runs or operations, and checks the lease invariants
// on them. It reads no clock.
type spanChecker struct {
	noun string // what messages call a span
	// shared allows spans of one process under one token to overlap.
	shared bool

	mu        sync.Mutex
	histories map[string]*keyHistory
	open      []*trackedSpan // in start order
	dead      map[*Node]bool
}

// keyHistory holds the spans of one key.
type keyHistory struct {
	spans   []*trackedSpan // counted spans, in start order
	highest *trackedSpan   // the span with the highest token
}

// trackedSpan is a Span with its process and lease.
type trackedSpan struct {
	Span
	proc    *Node
	lease   string // key of the lease
	session string
	counted bool // the span is in its keyHistory
	// ignored is set while the process is paused, and stays set if the lease was lost during
	// the pause.
	ignored  bool
	reported bool // a violation was reported for this span
}

func newSpanChecker(noun string, shared bool) *spanChecker {
	return &spanChecker{noun: noun, shared: shared, histories: map[string]*keyHistory{}, dead: map[*Node]bool{}}
}

// begin opens a span. Spans of a paused or dead process are not counted.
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

// count checks e, which begins or resumes at now, against the other spans of its key.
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
		found = e.violates(Overlap, now, "%s of %q %s overlaps the one on node %d (token %d), which began at %v",
			c.noun, e.Key, e.where(), o.Node, o.Token, round(o.Start))
		break
	}
	if o := h.highest; found == nil && (o.Token > e.Token || o.Token == e.Token && o.proc != e.proc) {
		found = e.violates(TokenOrder, now, "%s of %q %s follows one on node %d with token %d: pass Lease.Token with every write, and reject lower tokens at the receiver",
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

func (e *trackedSpan) where() string { return fmt.Sprintf("on node %d (token %d)", e.Node, e.Token) }

func (e *trackedSpan) violates(k Kind, at time.Duration, format string, args ...any) []Violation {
	e.reported = true
	return []Violation{{Kind: k, Key: e.Key, Node: e.Node, At: at, Text: fmt.Sprintf(format, args...)}}
}

// end closes a span. Closing it again has no effect.
func (c *spanChecker) end(e *trackedSpan, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(c.open, e); i >= 0 {
		e.End = now
		c.open = slices.Delete(c.open, i, i+1)
	}
}

// kill closes all spans of a process and ignores its future ones.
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

// pause ignores the spans of a process until it resumes.
func (c *spanChecker) pause(proc *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		e.ignored = e.ignored || e.proc == proc
	}
}

// resume counts the spans of a process again if their lease is valid. The others stay ignored,
// because they are expected to end shortly.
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

// overdue reports the open spans that which selects, unless they were reported before. The
// caller selects spans whose lease may be granted elsewhere.
func (c *spanChecker) overdue(now time.Duration, which func(*trackedSpan) bool) (found []Violation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.open {
		if e.reported || !which(e) {
			continue
		}
		found = append(found, e.violates(Overdue, now, "%s of %q %s, which began at %v, is still in progress although its lease is lost and may be granted elsewhere: it must stop within the stop budget once Lease.Context is done",
			c.noun, e.Key, e.where(), round(e.Start))...)
	}
	return found
}

// running returns the node with an open span of the key, or -1.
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

// keys returns the sorted keys with an open span on the node, without miwnode's internal keys.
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

// spanCount returns the number of counted spans of a key.
func (c *spanChecker) spanCount(key string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.histories[key]; h != nil {
		return len(h.spans)
	}
	return 0
}

// list returns the counted spans of a key, in start order.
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
