package harness

import (
	"cmp"
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
)

// This file models each worker's record as a register. Events give the order of its changes.
// An applied call corresponds to the change that carries its name. A change without a caller,
// such as the end of a load or a run, may happen at any time before it was observed. The etag
// also counts changes that emit no event: new tags, and the start of a load attempt, which is
// not observable.

// record is the known state of a worker at one moment.
type record struct {
	n       int    // number of changes with events
	extra   uint64 // number of changes without events, according to the last etag
	inexact bool   // extra may have grown since that etag
	tags    string
	source  string // the most recently requested source
}

// withEtag returns r updated to match etag, and whether that etag is possible.
func (r record) withEtag(etag uint64) (record, bool) {
	if etag < uint64(r.n) {
		return r, false
	}
	extra := etag - uint64(r.n)
	ok := extra == r.extra || r.inexact && extra > r.extra
	r.extra, r.inexact = extra, false
	return r, ok
}

// allowsEtag reports whether the record can have that etag.
func (r record) allowsEtag(etag uint64) bool {
	_, ok := r.withEtag(etag)
	return ok
}

// catalogCall is one call on a record. The pseudo-call kindEnd comes last and requires that
// all observed changes have happened.
type catalogCall struct {
	Op
	cut bool // cut off before its return, so it may not have happened
}

const kindEnd Kind = "over"

func (c catalogCall) String() string {
	s := fmt.Sprintf("%s %s", c.By, c.Kind)
	if c.Token != 0 {
		s += fmt.Sprintf(" if etag %d", c.Token)
	}
	s += fmt.Sprintf(": %s %s", c.Outcome, c.Code)
	if c.Got != 0 {
		s += fmt.Sprintf(" etag %d", c.Got)
	}
	if c.Worker != nil {
		s += fmt.Sprintf(" %+v", *c.Worker)
	}
	return s
}

// advance returns the records that r can reach through spontaneous changes. Changes observed
// before called must have happened.
func (l *workerLifecycle) advance(r record, called time.Duration) (all []record) {
	must := 0
	for i := range l.changes {
		if l.changes[i].seen < called {
			must = i + 1
		}
	}
	for {
		if r.n > 0 && l.changes[r.n-1].after.State == stateLoading {
			r.inexact = true // a load attempt may have started
		}
		if r.n >= must {
			all = append(all, r)
		}
		if r.n == len(l.changes) || !l.changes[r.n].spontaneous() {
			return all
		}
		r.n++
	}
}

// spontaneous reports whether the change can happen without a call.
func (c *change) spontaneous() bool {
	switch c.events[0] {
	case workerLoaded, workerNotLoaded, workerStopped, workerFailed:
		return c.by == ""
	}
	return false
}

// next returns the possible records after c, or none if c is illegal in r.
func (l *workerLifecycle) next(r record, c catalogCall) (all []record) {
	if c.cut {
		c.cut = false
		return append(l.next(r, c), r)
	}
	change, hasEvent := l.changeByCall[c.By]
	if c.Outcome == Uncertain && !hasEvent {
		all = append(all, r) // the call was not applied, or changed nothing
		if c.Kind != KindTag {
			return all
		}
	}
	for _, r := range l.advance(r, c.Call) {
		if c.Kind == kindEnd {
			if r.n == len(l.changes) {
				all = append(all, r)
			}
			continue
		}
		if c.Kind == KindCreate {
			if r.n == 0 && hasEvent && change == 0 && c.Outcome != Refused {
				r.n, r.tags, r.source = 1, c.Worker.Tags, c.Worker.Source
				all = append(all, l.matchEtag(r, c)...)
			}
			continue
		}
		exists := r.n > 0 && !l.changes[r.n-1].deleted()
		switch {
		case c.Outcome == Refused:
			if l.refuses(r, c, exists) {
				all = append(all, r)
			}
		case !exists:
		case c.Token != 0 && !r.allowsEtag(c.Token):
		default:
			if c.Token != 0 {
				r, _ = r.withEtag(c.Token)
			}
			if c.Kind == KindShow {
				all = append(all, l.matchShow(r, c)...)
				continue
			}
			if hasEvent && change != r.n {
				continue // another change comes first
			}
			if r, ok := l.apply(r, c, hasEvent); ok {
				all = append(all, l.matchEtag(r, c)...)
			}
		}
	}
	return all
}

// refuses reports whether the call can be refused with its error code in state r.
func (l *workerLifecycle) refuses(r record, c catalogCall, exists bool) bool {
	switch c.Code {
	case "not_found":
		return !exists
	case "etag_mismatch":
		// While the etag is inexact, any value can mismatch.
		return exists && (r.inexact || !r.allowsEtag(c.Token))
	case "wrong_state":
		if !exists || c.Token != 0 && !r.allowsEtag(c.Token) {
			return false
		}
		state := l.changes[r.n-1].after.State
		return c.Kind == KindStart && state == stateLoadFailed || c.Kind == KindReload && state == stateLoading
	}
	return true // other codes reveal nothing about the record
}

// apply returns the record after a call, and whether the call is legal. hasEvent is set if the
// call caused a change with events.
func (l *workerLifecycle) apply(r record, c catalogCall, hasEvent bool) (record, bool) {
	now := l.changes[r.n-1].after
	if hasEvent {
		what := l.changes[r.n].what()
		r.n++
		switch c.Kind {
		case KindStart:
			return r, what == workerRequested || what == workerStarted
		case KindStop:
			return r, what == workerWithdrawn || what == workerStopped || what == workerWithdrawn+"+"+workerStopped
		case KindReload:
			r.source = cmp.Or(c.Worker.Source, r.source)
			return r, what == workerReloading
		case KindDelete:
			return r, what == workerDeleted
		}
		return r, false
	}
	switch c.Kind {
	case KindStart:
		return r, now.State == stateRunning || now.State == stateLoading && now.StartRequested
	case KindStop:
		return r, !now.StartRequested && !now.KeepsRunning && now.State != stateRunning
	case KindTag:
		if r.tags != c.Worker.Tags {
			r.tags = c.Worker.Tags
			r.extra++
		}
		return r, true
	}
	return r, false // reload and delete always emit an event
}

// matchEtag returns the record if it is consistent with the etag in the response.
func (l *workerLifecycle) matchEtag(r record, c catalogCall) []record {
	if c.Outcome != OK || c.Kind == KindDelete {
		return []record{r}
	}
	if r, ok := r.withEtag(c.Got); ok {
		return []record{r}
	}
	return nil
}

// matchShow returns the record if it is consistent with the response to a show.
func (l *workerLifecycle) matchShow(r record, c catalogCall) []record {
	now, w := l.changes[r.n-1].after, c.Worker
	if now.State != w.State || now.StartRequested != w.StartRequested || now.KeepsRunning != w.KeepsRunning || r.tags != w.Tags || r.source != w.Source {
		return nil
	}
	return l.matchEtag(r, c)
}

// model returns the porcupine model of the record.
func (l *workerLifecycle) model() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{record{}} },
		Step: func(state, input, _ any) (all []any) {
			for _, r := range l.next(state.(record), input.(catalogCall)) {
				all = append(all, r)
			}
			return all
		},
		DescribeOperation: func(input, _ any) string { return input.(catalogCall).String() },
	}
	return m.ToModel()
}

// operations returns the worker's calls, followed by kindEnd.
func (l *workerLifecycle) operations(length time.Duration) []porcupine.Operation {
	var ops []porcupine.Operation
	ids := map[int]int{}
	add := func(stream int, c catalogCall) {
		id, ok := ids[stream]
		if !ok {
			id = len(ids)
			ids[stream] = id
		}
		ops = append(ops, porcupine.Operation{ClientId: id, Input: c, Call: int64(c.Call), Return: int64(c.Return)})
	}
	for _, o := range l.calls {
		if o.Outcome == Failed || o.Outcome == Uncertain && o.Kind == KindShow {
			continue
		}
		if i, hasEvent := l.changeByCall[o.By]; hasEvent {
			o.Return = min(o.Return, max(o.Call, l.changes[i].seen)) // it was applied before its event was seen
		}
		add(o.Stream, catalogCall{Op: o})
	}
	for _, c := range l.changes {
		length = max(length, c.seen+1)
	}
	add(-1, catalogCall{Op: Op{Kind: kindEnd, By: "the end", Call: length, Return: length}})
	return ops
}

// checkCatalogRecord checks that every worker is a linearizable record, including etags and
// calls with an unknown outcome.
func checkCatalogRecord(h *History) Verdict {
	var faults []string
	checked := 0
	for _, l := range h.catalog() {
		if len(l.changes) == 0 {
			continue // no events were recorded for it
		}
		ops, model := l.operations(h.Meta.Length), l.model()
		checked += len(ops) - 1
		switch porcupine.CheckOperationsTimeout(model, ops, searchLimit) {
		case porcupine.Illegal:
			faults = append(faults, fmt.Sprintf("%s: its %d calls and %d changes are not linearizable; the shortest illegal prefix ends with %s", l.key, len(ops)-1, len(l.changes), badPrefix(model, ops, leftOpenCall)))
		case porcupine.Unknown:
			faults = append(faults, fmt.Sprintf("%s: undecided after %v (%d calls)", l.key, searchLimit, len(ops)-1))
		}
	}
	return NewVerdict(CheckCatalogRecord, checked, faults)
}

// leftOpenCall is leftOpen for a catalogCall.
func leftOpenCall(input any) (open any, ok bool) {
	c := input.(catalogCall)
	c.cut = true
	return c, c.Kind != KindShow && c.Outcome != Refused
}
