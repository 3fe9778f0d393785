package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// This file chooses the owner of a singleton among its waiters; see "Spreading singletons" in DESIGN.md.

// startingTime is how long a node counts as starting after it has opened its session.
const startingTime = time.Second

const (
	// stableGrant is how long a grant must last to show that its holder can keep the key. Any other is short.
	stableGrant = 10 * time.Minute
	// orderlyEndsPerTurn is how many short grants that end in order count as one that is lost. Rolling
	// deploys end fewer during one wait, because they restart the waiter too.
	orderlyEndsPerTurn = 4
)

// A handover describes why a queue is served. The zero value grants a free key at once.
type handover struct {
	successor string // instance that comes first
	failed    bool   // the last grant ended with a failure, a stall, a crash or an expiry; unused from stateversion.ShortGrants
	wait      waitRule
}

// A waitRule says when a singleton stays free, so that more replicas can ask for it.
type waitRule uint8

const (
	neverWait      waitRule = iota
	waitIfStarting          // a session has ended or is lost, as they all are after a restart or a lost quorum
	alwaysWait              // no grant has ended
)

// Work returns the number of singletons, workloads, schedules and workers that the session holds, and
// the number that a group is moving to it. Locks and planners do not count.
func (s *Session) Work() (held, arriving int) {
	if s.successions != nil {
		arriving = s.successions.Len()
	}
	return s.work, arriving
}

func (s *Session) load() int {
	held, arriving := s.Work()
	return held + arriving
}

// isWork reports whether the lease counts in [Session.Work].
func (l *Lease) isWork() bool {
	return l.Group != "" || l.Kind().IsSingleton() && !strings.HasPrefix(l.Key, "miw/")
}

// spreads reports whether w competes by the work of its session instead of by its arrival.
func (t *tables) spreads(sess *Session, w *Waiter) bool {
	supported := t.cluster.version >= stateversion.Spread
	return supported && !sess.Client && w.limit == 0 && w.kind() == HolderSpread
}

// askForFreeSingleton queues the caller and serves the queue. A caller that is already queued ends
// the wait for more replicas. It returns false, and changes nothing, if there is no room in the queue.
func (s *State) askForFreeSingleton(sess *Session, op *Acquire, r *Result) bool {
	h := handover{wait: alwaysWait}
	if s.findWaiter(sess, op.Key, op.Holder) != nil {
		h.wait = neverWait
	}
	if s.enqueue(sess, op) != nil {
		return false
	}
	s.serveQueue(s.acquired.key, h)
	if l := s.grantOf(s.acquired); l != nil {
		s.granted(op, l, r)
	} else {
		r.Queued = true
	}
	return true
}

// A candidate is an eligible waiter that spreads.
type candidate struct {
	position int
	*Waiter
	sess *Session
}

// candidates returns the eligible waiters of q up to the first one that keeps the order of arrival.
// others reports whether there is such a waiter.
func (s *State) candidates(q *queue) (all []candidate, others bool) {
	for i, w := range q.waiters {
		switch sess, live := s.sessions.Get(w.SessionID); {
		case !live || !sess.eligible() || s.pausedFor(w.Key, sess, w.Holder):
		case s.spreads(sess, w):
			all = append(all, candidate{i, w, sess})
		default:
			return all, true
		}
	}
	return all, false
}

// countGrant updates the waiters of a singleton whose grant is about to end. A short grant brings them
// closer to their turn, and a long one resets them. lost means that the grant failed, or that its
// holder died or lost its session.
func (s *State) countGrant(l *Lease, lost bool) {
	if l.Kind() != HolderSpread || s.cluster.version < stateversion.ShortGrants || s.queueLen(l.Key) == 0 {
		return
	}
	short := time.Duration(s.stamp-l.AcquiredAt).Abs() < stableGrant
	minAge := startingTime
	if lost && s.ending != nil { // after an outage, keys pass through dead sessions for up to a TTL
		minAge += s.ending.TTL
	}
	q := s.queue(l.Key)
	q.waiters = slices.Clone(q.waiters)
	for i, w := range q.waiters {
		next := *w
		switch sess, live := s.sessions.Get(w.SessionID); {
		case !short:
			next.passedOver = 0
		case !live || !s.spreads(sess, w) || s.age(sess) < minAge:
		case lost:
			next.passedOver += orderlyEndsPerTurn
		default:
			next.passedOver++
		}
		q.waiters[i] = &next
	}
}

// priority returns the rank of a candidate, which comes before its work. A replica that keeps losing
// its grants always has the least work.
func (s *State) priority(c candidate, h handover) uint32 {
	switch {
	case s.cluster.version >= stateversion.ShortGrants:
		return c.passedOver / orderlyEndsPerTurn
	case h.failed:
		return c.passedOver
	}
	return 0
}

// choose returns the candidate that gets the key, and the reason for the event of its grant.
func (s *State) choose(all []candidate, h handover) (best candidate, reason string) {
	best = slices.MinFunc(all, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(s.priority(b, h), s.priority(a, h)), cmp.Compare(a.sess.load(), b.sess.load()))
	})
	overtakes := slices.ContainsFunc(all, func(c candidate) bool { return c.sess.load() < best.sess.load() })
	switch {
	case overtakes && s.cluster.version >= stateversion.ShortGrants:
		return best, "the last grants of this singleton were short, and it was next in turn"
	case overtakes:
		return best, "it was passed over at an earlier failure of this singleton"
	case len(all) == 1:
		return best, "it was the only replica that waited"
	}
	return best, fmt.Sprintf("it had the least work (%d) of %d waiting replicas", best.sess.load(), len(all))
}

// spreadSingleton serves a free key whose first eligible waiter spreads.
func (s *State) spreadSingleton(key string, h handover) {
	q := s.queue(key)
	all, others := s.candidates(q)
	best, reason := s.choose(all, h)
	if h.failed && s.cluster.version < stateversion.ShortGrants {
		q.waiters = slices.Clone(q.waiters)
		for _, c := range all {
			next := *c.Waiter
			next.passedOver++
			q.waiters[c.position] = &next
		}
	}
	if others || !s.waitsForReplicas(best.sess, h.wait) {
		s.grant(s.popWaiter(q, best.position, best.sess), key, best.Waiter, noteOf("", reason, ""))
		return
	}
	for _, c := range all { // they time the wait
		s.touch(topic{kind: topicGrant, name: key, session: c.SessionID, holder: c.Holder})
	}
}

// waitsForReplicas reports whether a singleton stays free instead of going to sess, because a replica
// with less work may be about to ask for it.
func (s *State) waitsForReplicas(sess *Session, rule waitRule) bool {
	applies := rule == alwaysWait || rule == waitIfStarting && s.age(sess) < startingTime
	return applies && sess.load() > 0 && s.knowsOtherNode(sess.NodeID)
}

func (s *State) age(sess *Session) time.Duration { return time.Duration(s.stamp - sess.At).Abs() }

// KnowsOtherNode reports whether a node with another ID is a member or has a session.
func (v *View) KnowsOtherNode(nodeID string) bool { return v.knowsOtherNode(nodeID) }

func (t *tables) knowsOtherNode(nodeID string) (found bool) {
	t.clients.Scan(func(id string, c *client) bool {
		_, live := t.nodeSession(id)
		found = id != nodeID && (live || c.retired == 0)
		return !found
	})
	return found
}
