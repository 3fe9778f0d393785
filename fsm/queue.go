package fsm

import (
	"slices"
	"strings"
	"time"
)

// Waiter is a position in the queue of a key. It is immutable.
type Waiter struct {
	Key       string
	SessionID string // a secret
	Holder    string
	LockDelay time.Duration
	Revision  uint64 // order: (Revision, Position)
	Position  uint32

	minHoldMs uint32 // fits in the padding after Position
	refs      acquireRefs
	share     share
	limit     uint16

	passedOver uint32 // see countGrant
}

// queue holds the waiters for one key in arrival order. Views share the slice, so it is
// appended to or copied, never modified in place.
type queue struct {
	waiters []*Waiter
	epoch   uint64
}

// requestOf returns the terms of an acquire, as a waiter without a position.
func requestOf(op *Acquire, sess *Session, owner share) Waiter {
	return Waiter{
		Key:       strings.Clone(op.Key),
		SessionID: sess.ID,
		Holder:    strings.Clone(op.Holder),
		LockDelay: milliseconds(op.LockDelayMs),
		minHoldMs: uint32(op.MinHoldMs),
		refs:      refsOf(op.Ask),
		share:     owner,
		limit:     uint16(op.Limit),
	}
}

// enqueue adds (session, holder) to the queue of op.Key. An existing waiter keeps its
// position.
func (s *State) enqueue(sess *Session, op *Acquire) error {
	if w := s.findWaiter(sess, op.Key, op.Holder); w != nil {
		if err := checkSameLimit(op, w.limit); err != nil {
			return err
		}
		s.acquired = claim{w.Key, w.SessionID, w.Holder}
		s.addRef(sess, s.acquired, op.Ask)
		return nil
	}
	c := cost{waiterTable, s.shareFor(sess), requestSize(op.Key, op.Holder, uint16(op.Limit))}
	if n := s.usage[c.share][waiterTable].records; n >= s.countLimit(maxWaiters, !sess.Client) {
		return Errorf(CodeOverloaded, "the limit on waiters has been reached (%d are queued); retry later", n)
	}
	if n := s.queueLen(op.Key); n >= s.countLimit(maxWaitersPerKey, !sess.Client) {
		return Errorf(CodeOverloaded, "the limit on waiters for this key has been reached (%d are queued); retry later", n)
	}
	if err := s.checkBudget(cost{}, c, sess); err != nil {
		return err
	}
	s.lastOrder++
	w := new(requestOf(op, sess, c.share))
	w.Revision, w.Position = s.cluster.revision, s.lastOrder
	q := s.queue(w.Key)
	q.waiters = append(q.waiters, w)
	s.waiters++
	s.usage.add(c)
	s.mutableSession(sess).addWait(w.Key, 1)
	s.acquired = claim{w.Key, w.SessionID, w.Holder}
	s.touch(topic{kind: topicQueue, name: w.Key})
	return nil
}

// queue returns the mutable queue of key, creating it if needed.
func (s *State) queue(key string) *queue {
	q, ok := s.queues.Get(key)
	if ok && q.epoch == s.epoch {
		return q
	}
	n := &queue{epoch: s.epoch}
	if ok {
		n.waiters = q.waiters
	}
	s.queues.Set(key, n)
	return n
}

func (t *tables) queueLen(key string) int {
	if q, ok := t.queues.Get(key); ok {
		return len(q.waiters)
	}
	return 0
}

// findWaiter returns the waiter of (session, holder) in the queue of key, or nil.
func (t *tables) findWaiter(sess *Session, key, holder string) *Waiter {
	if sess.waitsFor(key) == 0 {
		return nil
	}
	q, _ := t.queues.Get(key)
	for _, w := range q.waiters {
		if w.SessionID == sess.ID && w.Holder == holder {
			return w
		}
	}
	return nil
}

// dequeue removes the waiters of key for which gone returns true.
func (s *State) dequeue(key string, gone func(*Waiter) bool) {
	q, _ := s.queues.Get(key)
	kept := make([]*Waiter, 0, len(q.waiters))
	for _, w := range q.waiters {
		if gone(w) {
			s.usage.remove(w.cost())
		} else {
			kept = append(kept, w)
		}
	}
	s.waiters -= len(q.waiters) - len(kept)
	if len(kept) < cap(kept)/2 {
		kept = slices.Clone(kept)
	}
	s.setQueue(key, kept)
}

func (s *State) setQueue(key string, waiters []*Waiter) {
	s.touch(topic{kind: topicQueue, name: key})
	if len(waiters) == 0 {
		s.queues.Delete(key)
		return
	}
	// Do not store key: it may be a substring of a log entry and would keep the entry alive.
	s.queue(waiters[0].Key).waiters = waiters
}

// leaveQueue removes the waiter of (session, holder) and reports whether there was one.
func (s *State) leaveQueue(sess *Session, key, holder string) bool {
	place := s.findWaiter(sess, key, holder)
	if place == nil {
		return false
	}
	s.dequeue(place.Key, func(w *Waiter) bool { return w == place })
	s.mutableSession(sess).addWait(place.Key, -1)
	return true
}

// serveQueue grants key, or its slots, to the waiters whose turn it is. No waiter overtakes an
// eligible one, except the named successor's and among those that spread.
func (s *State) serveQueue(key string, h handover) {
	successor := h.successor
	for s.cluster.grantBar == 0 && s.queues.Len() > 0 {
		if _, taken := s.leases.Get(key); taken {
			return
		}
		i, sess := s.nextWaiter(key, successor)
		if sess == nil {
			return
		}
		q, _ := s.queues.Get(key)
		w := q.waiters[i]
		named := successor != "" && sess.InstanceID == successor
		switch leaseKey, obstacle := s.vacancy(w.Key, w.limit); {
		case obstacle == nil && !named && s.spreads(sess, w):
			s.spreadSingleton(w.Key, h)
			return
		case obstacle == nil:
			s.grant(s.popWaiter(q, i, sess), leaseKey, w, noNote)
		case successor == "":
			return
		}
		successor = ""
	}
}

// nextWaiter returns the position and the session of the next waiter for key: the successor's first
// waiter if it is eligible, otherwise the first eligible one. Waiters whose instance is draining or
// cordoned, or whose key is paused, keep their positions. sess is nil if there is none.
func (s *State) nextWaiter(key, successor string) (next int, sess *Session) {
	if s.queues.Len() == 0 {
		return 0, nil
	}
	q, ok := s.queues.Get(key)
	if !ok {
		return 0, nil
	}
	for i, w := range q.waiters {
		ws, live := s.sessions.Get(w.SessionID)
		if !live || !ws.eligible() || s.pausedFor(key, ws, w.Holder) {
			continue
		}
		named := successor != "" && ws.InstanceID == successor
		if sess == nil || named {
			next, sess = i, ws
		}
		if named || successor == "" {
			break
		}
	}
	return next, sess
}

// popWaiter removes a waiter from its queue, and returns its mutable session.
func (s *State) popWaiter(q *queue, next int, sess *Session) *Session {
	w := q.waiters[next]
	rest := q.waiters[1:]
	// The array keeps the waiters alive that were cut from its front, so it is replaced whenever the
	// queue has halved.
	if next > 0 || len(rest)&(len(rest)-1) == 0 {
		rest = make([]*Waiter, 0, len(q.waiters)-1)
		rest = append(append(rest, q.waiters[:next]...), q.waiters[next+1:]...)
	}
	s.setQueue(w.Key, rest)
	s.waiters--
	s.usage.remove(w.cost())
	sess = s.mutableSession(sess)
	sess.addWait(w.Key, -1)
	return sess
}
