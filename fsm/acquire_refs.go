package fsm

import "slices"

// acquireRefs lists the ask numbers (Acquire.Ask) of the calls that wait on a queue position
// or were given a grant. CancelWait removes one number; removing the last one also gives up
// the position or grant. If the list is empty, only the holder can give it up. Values are
// immutable.
type acquireRefs []uint64

// maxAcquireRefs limits the references to one queue position or grant.
const maxAcquireRefs = 8

func refsOf(ask uint64) acquireRefs {
	if ask == 0 {
		return nil
	}
	return acquireRefs{ask}
}

// with adds a reference. A call without a number, or one over the limit, cannot be tracked, so
// it empties the list and no call can cancel by number any more.
func (a acquireRefs) with(ask uint64) acquireRefs {
	switch {
	case len(a) == 0, slices.Contains(a, ask):
		return a
	case ask == 0, len(a) == maxAcquireRefs:
		return nil
	}
	return append(slices.Clip(a), ask)
}

// without removes a reference. If it is the only one, without reports last and leaves the list
// unchanged.
func (a acquireRefs) without(ask uint64) (rest acquireRefs, last bool) {
	i := slices.Index(a, ask)
	switch {
	case i < 0:
		return a, false
	case len(a) == 1:
		return a, true
	}
	return slices.Delete(slices.Clone(a), i, i+1), false
}

// KeptFor reports whether the acquire with the given Ask can rely on the grant: no CancelWait with
// another Ask ends it.
func (l *Lease) KeptFor(ask uint64) bool { return len(l.refs) == 0 || slices.Contains(l.refs, ask) }

// addRef adds a reference to the queue position or grant of p.
func (s *State) addRef(sess *Session, p claim, ask uint64) {
	s.changeRefs(sess, p, func(a acquireRefs) acquireRefs { return a.with(ask) })
}

// addReplayRef is addRef for a duplicate acquire that was served from a cached result.
func (s *State) addReplayRef(p claim, ask uint64) {
	if sess, ok := s.sessions.Get(p.session); ok {
		s.addRef(sess, p, ask)
	}
}

// removeRef removes a reference of p and reports whether it was the last one.
func (s *State) removeRef(sess *Session, p claim, ask uint64) (last bool) {
	s.changeRefs(sess, p, func(a acquireRefs) (rest acquireRefs) {
		rest, last = a.without(ask)
		return rest
	})
	return last
}

// changeRefs updates the references of p's queue position or, if it has none, of its grant.
// Watchers are not woken.
func (s *State) changeRefs(sess *Session, p claim, change func(acquireRefs) acquireRefs) {
	if w := s.findWaiter(sess, p.key, p.holder); w != nil {
		next := *w
		if next.refs = change(w.refs); slices.Equal(next.refs, w.refs) {
			return
		}
		q := s.queue(p.key)
		q.waiters = slices.Clone(q.waiters)
		q.waiters[slices.Index(q.waiters, w)] = &next
		return
	}
	l := s.grantOf(p)
	if l == nil {
		return
	}
	next := *l
	if next.refs = change(l.refs); slices.Equal(next.refs, l.refs) {
		return
	}
	s.storeLease(&next)
	s.mutableSession(sess).setLease(&next)
}
