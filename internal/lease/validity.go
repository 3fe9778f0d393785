package lease

import (
	"slices"
	"time"
)

// validityPolicy computes a holder's local deadlines. All instants are on the holder's clock.
type validityPolicy struct {
	ttl    time.Duration
	margin time.Duration // allows for different clock rates; at least ttl/10
	stop   time.Duration // time between the stop signal and the forced stop
}

func newValidityPolicy(ttl, margin, stop time.Duration) validityPolicy {
	return validityPolicy{ttl: ttl, margin: max(margin, ttl/10), stop: stop}
}

// validUntil returns the end of validity for a keep-alive sent at the given instant. The
// leader counts the TTL from the arrival, which is no earlier than sent. As long as the clock
// rates differ by less than the margin allows, the result therefore precedes the leader's
// deadline, and the holder stops before another can start.
func (p validityPolicy) validUntil(sent time.Duration) time.Duration { return sent + p.ttl - p.margin }

// stopAt returns when work must be signalled to stop so that it has finished by validUntil.
func (p validityPolicy) stopAt(sent time.Duration) time.Duration { return p.validUntil(sent) - p.stop }

// minValidity returns the validity that a session needs for a run to start without a new
// keep-alive: half of the TTL less the minimum margin, a tenth of the TTL. A session that
// renews on time always has more.
func (p validityPolicy) minValidity() time.Duration { return (p.ttl - p.ttl/10) / 2 }

// ack is a confirmed keep-alive. It is covered once the local replica has applied revision
// changed.
type ack struct {
	sent    time.Duration
	changed uint64 // revision of the last change to the session's leases
}

// maxUncovered limits the acks that wait for a lagging replica.
const maxUncovered = 16

// validity tracks how long a holder may trust one session. It reads no clock; the caller
// passes the instants. Once it has ended it never becomes valid again.
type validity struct {
	policy validityPolicy
	// sent is when the newest confirmed and covered keep-alive was sent, or else when the
	// first attempt to open the session was.
	sent time.Duration
	// suspended means that the host was suspended after sent. The session is invalid until a
	// keep-alive sent at or after resumedAt is confirmed.
	suspended bool
	resumedAt time.Duration
	ending    bool
	over      bool
	uncovered []ack // ordered by sent
	// counted has the acks that have extended validity, for remainingBefore. Of those with the same
	// revision it keeps only the last, and it drops those whose validity has passed.
	counted []ack
}

// newValidity counts from the first attempt to open the session. The leader sets its deadline
// when it applies the command, and with retries that can be any time after the first attempt.
func newValidity(policy validityPolicy, firstSent time.Duration) *validity {
	return &validity{policy: policy, sent: firstSent, counted: []ack{{sent: firstSent}}}
}

// confirm records a confirmed keep-alive. It extends validity at once if the replica, which is
// at revision applied, covers it; otherwise cover does so later. A response that overtakes the
// log must not extend a lease that the log has revoked.
func (v *validity) confirm(a ack, applied uint64) {
	if a.sent <= v.sent && !(v.suspended && a.sent >= v.resumedAt) {
		return
	}
	if a.changed <= applied {
		v.extend(a)
		return
	}
	i, _ := slices.BinarySearchFunc(v.uncovered, a, func(x, y ack) int { return int(min(1, max(-1, x.sent-y.sent))) })
	v.uncovered = slices.Insert(v.uncovered, i, a)
	if n := len(v.uncovered); n > maxUncovered {
		// Keep the oldest, which may be covered first, and the newest, which extends furthest.
		v.uncovered = slices.Delete(v.uncovered, n-2, n-1)
	}
}

// cover extends validity by the acks that the replica now covers.
func (v *validity) cover(applied uint64) {
	v.uncovered = slices.DeleteFunc(v.uncovered, func(a ack) bool {
		if a.changed > applied {
			return false
		}
		v.extend(a)
		return true
	})
}

// neededRevision returns the smallest revision that would cover a waiting ack.
func (v *validity) neededRevision() (revision uint64, ok bool) {
	for _, a := range v.uncovered {
		if !ok || a.changed < revision {
			revision, ok = a.changed, true
		}
	}
	return revision, ok
}

func (v *validity) extend(a ack) {
	// Ending is irreversible: the stop signal is not withdrawn, and the time of the forced
	// stop does not move.
	if v.ending {
		return
	}
	v.sent = max(v.sent, a.sent)
	if v.suspended && a.sent >= v.resumedAt {
		v.suspended = false
	}
	for len(v.counted) > 0 && v.policy.stopAt(v.counted[0].sent) <= a.sent {
		v.counted = v.counted[1:]
	}
	if last := len(v.counted) - 1; last >= 0 && v.counted[last].changed == a.changed {
		v.counted[last].sent = max(v.counted[last].sent, a.sent)
	} else {
		v.counted = append(v.counted, a)
	}
}

// remainingBefore is like remaining, but counts only the keep-alives that the leader answered before
// it applied revision, which must have changed a lease of the session.
//
// The leader frees a revoked key one TTL after it has applied the revocation. A keep-alive that it
// answered earlier was sent earlier, so the validity from it ends in time. A later one can be counted
// as soon as the replica has the revocation, before the work has learned of it.
func (v *validity) remainingBefore(revision uint64, now time.Duration) (left time.Duration) {
	for _, a := range v.counted {
		if a.changed < revision {
			left = max(left, v.policy.stopAt(a.sent)-now)
		}
	}
	return left
}

// markResumed records that the host resumed from a suspend at now. Leases may have been
// granted elsewhere meanwhile, so the session is invalid until the next confirmed keep-alive.
func (v *validity) markResumed(now time.Duration) {
	v.suspended, v.resumedAt = true, now
	v.counted = nil
}

// advance moves to now and reports whether work must be signalled to stop (ending) and whether
// it must be forced to stop (over).
func (v *validity) advance(now time.Duration) (ending, over bool) {
	v.ending = v.ending || now >= v.policy.stopAt(v.sent)
	v.over = v.over || v.ending && now >= v.policy.validUntil(v.sent)
	return v.ending, v.over
}

// stop signals work to stop now, and forces it to after the stop budget.
func (v *validity) stop(now time.Duration) {
	v.sent, v.ending = v.sent-max(0, v.policy.stopAt(v.sent)-now), true
}

// end ends validity at once, because the session is gone.
func (v *validity) end(now time.Duration) {
	v.stop(now)
	v.over = true
}

// remaining returns the time until work must be signalled to stop, or 0 if the session is not
// valid.
func (v *validity) remaining(now time.Duration) time.Duration {
	if v.suspended || v.ending {
		return 0
	}
	return max(0, v.policy.stopAt(v.sent)-now)
}

// nextTransition returns the next instant at which the result of advance changes.
func (v *validity) nextTransition() (at time.Duration, ok bool) {
	switch {
	case v.over:
		return 0, false
	case v.ending:
		return v.policy.validUntil(v.sent), true
	}
	return v.policy.stopAt(v.sent), true
}
