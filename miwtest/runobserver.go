package miwtest

import (
	"sync"

	"github.com/miwnode/miwnode/internal/lease"
)

// runObserver checks the runs of one process. It implements lease.Observer.
type runObserver struct {
	n *Node

	mu    sync.Mutex
	spans map[*lease.Run]*trackedSpan // of the runs that have started and not finished
	stuck map[string]uint64           // by key, the ID of the last run that was reported as stuck
}

func newRunObserver(n *Node) *runObserver {
	return &runObserver{n: n, spans: map[*lease.Run]*trackedSpan{}, stuck: map[string]uint64{}}
}

func (o *runObserver) Began(r *lease.Run) { o.n.c.setHolder(r.Token, o.n, r.Session.ID()) }

func (o *runObserver) Started(r *lease.Run) {
	n := o.n
	if n.isDead() {
		return
	}
	span := &trackedSpan{Span: Span{Key: r.Key, Node: n.index, Token: r.Token, Start: n.c.Elapsed()}, proc: n, lease: r.Key, session: r.Session.ID()}
	o.mu.Lock()
	o.spans[r] = span
	o.mu.Unlock()
	n.c.notef("node %d runs %q with token %d", n.index, r.Key, r.Token)
	paused, _ := n.pauseState()
	n.c.report(n.c.runs.begin(span, paused)...)
}

func (o *runObserver) Finished(r *lease.Run) {
	o.mu.Lock()
	span := o.spans[r]
	delete(o.spans, r)
	o.mu.Unlock()
	if n := o.n; span != nil && !n.isDead() {
		n.c.runs.end(span, n.c.Elapsed())
		n.c.notef("node %d finished %q (token %d)", n.index, r.Key, r.Token)
	}
}

func (o *runObserver) Stuck(r *lease.Run, status lease.RunStatus) {
	n := o.n
	if n.isDead() || n.recentlyPaused() {
		return
	}
	o.mu.Lock()
	reported := o.stuck[r.Key] == status.ID
	o.stuck[r.Key] = status.ID
	o.mu.Unlock()
	if reported {
		return
	}
	e := trackedSpan{Span: Span{Key: r.Key, Node: n.index, Token: r.Token}}
	n.c.report(e.violates(Stuck, n.c.Elapsed(), "the run of %q on node %d (token %d) has not returned %v after it was asked to stop: it must return soon after its context is done. Stack:\n%s",
		r.Key, n.index, r.Token, round(status.StoppingFor), indent(status.Stack))...)
}

// SessionEnded reports the work that has outlived the session. Nothing tries to stop the work of a dead
// process.
func (o *runObserver) SessionEnded(s *lease.Session) (alive bool) {
	n := o.n
	if n.isDead() {
		return false
	}
	if !n.recentlyPaused() {
		n.c.report(n.c.works.overdue(n.c.Elapsed(), func(e *trackedSpan) bool { return e.proc == n && e.session == s.ID() })...)
	}
	return true
}
