package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
	"github.com/miwnode/miwnode/internal/shared/holderkind"
)

// This file chooses the owner of a singleton among its waiters; see "Spreading singletons" in DESIGN.md.

// startingTime is how long a node counts as starting after it has opened its session.
const startingTime = time.Second

// A handover describes why a queue is served. The zero value grants a free key at once.
type handover struct {
	successor string // instance that comes first
	failed    bool   // the last grant ended with a failure, a stall, a crash or an expiry
	wait      waitRule
}

// A waitRule says when a singleton stays free, so that more replicas can ask for it.
type waitRule uint8

const (
	neverWait      waitRule = iota
	waitIfStarting          // a session has ended, as they all do when the whole cluster restarts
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
	return l.Group != "" || holderkind.IsSingleton(l.Holder) && !strings.HasPrefix(l.Key, "miw/")
}

// spreads reports whether w competes by the work of its session instead of by its arrival.
func (t *tables) spreads(sess *Session, w *Waiter) bool {
	supported := t.cluster.version >= stateversion.Spread
	return supported && !sess.Client && w.limit == 0 && strings.HasPrefix(w.Holder, holderkind.Spread+"-")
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

// choose returns the candidate that gets the key, and the reason for the event of its grant. After a
// failure, those who were passed over most often come first: a failing replica always has the least work.
func choose(all []candidate, failed bool) (best candidate, reason string) {
	best = all[0]
	least := best.sess.load()
	for _, c := range all[1:] {
		least = min(least, c.sess.load())
		if failed && c.passedOver != best.passedOver {
			if c.passedOver > best.passedOver {
				best = c
			}
		} else if c.sess.load() < best.sess.load() {
			best = c
		}
	}
	switch {
	case best.sess.load() > least:
		return best, "it was passed over at an earlier failure of this singleton"
	case len(all) == 1:
		return best, "it was the only replica that waited"
	}
	return best, fmt.Sprintf("it had the least work (%d) of %d waiting replicas", least, len(all))
}

// spreadSingleton serves a free key whose first eligible waiter spreads.
func (s *State) spreadSingleton(key string, h handover) {
	q := s.queue(key)
	all, others := s.candidates(q)
	best, reason := choose(all, h.failed)
	if h.failed {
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
	starting := time.Duration(s.stamp-sess.At).Abs() < startingTime
	applies := rule == alwaysWait || rule == waitIfStarting && starting
	return applies && sess.load() > 0 && s.knowsOtherNode(sess.NodeID)
}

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
