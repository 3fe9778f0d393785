package miwtest

import (
	"fmt"
	"time"

	"github.com/miwnode/miwnode"
)

// Observer checks the operations on one resource that a lease protects. It may be used by any
// goroutine in the bubble.
type Observer struct {
	c    *Cluster
	name string
}

// Observe returns the Observer with the given name, which is usually the key of the lease.
// Operations under leases of several keys may share one Observer.
func (c *Cluster) Observe(name string) *Observer { return &Observer{c, name} }

// Begin marks the start of an operation under the lease, such as a write, a batch or a whole
// run; done marks its end. It is a [Violation] if the lease is no longer valid at the start,
// if another instance has an operation in progress, or if the operation continues once the
// lease can be granted elsewhere. Operations under the same lease may overlap.
//
//	defer obs.Begin(lease)()
func (o *Observer) Begin(l *miwnode.Lease) (done func()) {
	o.c.t.Helper()
	n, session := o.c.holder(l.Token())
	if n == nil {
		o.c.t.Errorf("observer of %q: the lease of %q with token %d was not acquired through a miwtest.Node of this cluster", o.name, l.Key(), l.Token())
		return func() {}
	}
	if n.isDead() {
		return func() {} // a dead process has no visible effects
	}
	paused, woke := n.pauseState()
	e := &trackedSpan{Span: Span{Key: o.name, Node: n.index, Token: l.Token(), Start: o.c.Elapsed()}, proc: n, lease: l.Key(), session: session}
	if !paused && !l.Valid() {
		why := "its lease is lost"
		if woke > 0 {
			why = fmt.Sprintf("its lease was lost while the process was paused (until %v ago)", round(woke))
		}
		o.c.report(e.violates(Stale, e.Start, "operation of %q on node %d (token %d) began although %s: check Lease.Valid before each operation, call Lease.Confirm where you need certainty, and pass Lease.Token with every write",
			o.name, n.index, l.Token(), why)...)
		return func() {}
	}
	o.c.report(o.c.works.begin(e, paused)...)
	return func() { o.c.works.end(e, o.c.Elapsed()) }
}

// Spans returns the observed operations, in start order.
func (o *Observer) Spans() []Span { return o.c.works.list(o.name) }

// Count returns the number of operations that have begun.
func (o *Observer) Count() int { return o.c.works.spanCount(o.name) }

// WaitCount waits at most five minutes until n operations have begun.
func (o *Observer) WaitCount(n int) {
	o.c.t.Helper()
	o.c.Until(5*time.Minute, fmt.Sprintf("%d operations of %q", n, o.name), func() bool { return o.Count() >= n })
}
