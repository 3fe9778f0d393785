package session

import (
	"slices"
	"time"
)

// validityPolicy is the arithmetic of what a holder may believe. Instants are those
// of the holder's own clock.
type validityPolicy struct {
	ttl    time.Duration
	margin time.Duration // allows for clocks of different rates, never less than ttl/10
	stop   time.Duration // between being told to stop and being made to
}

func newValidityPolicy(ttl, margin, stop time.Duration) validityPolicy {
	return validityPolicy{ttl: ttl, margin: max(margin, ttl/10), stop: stop}
}

// validUntil is the end of trust for a keep-alive that was sent at the instant. The
// leader counts its TTL from the arrival, which is no earlier than the sending,
// so as long as the clocks' rates differ by less than the margin allows, this
// instant comes before the leader's deadline: the holder is out before anybody
// else can be in.
func (p validityPolicy) validUntil(sent time.Duration) time.Duration { return sent + p.ttl - p.margin }

// stopAt is when work must be told to stop, so that it is out at until.
func (p validityPolicy) stopAt(sent time.Duration) time.Duration { return p.validUntil(sent) - p.stop }

// ack is a confirmed keep-alive that the local copy may not cover yet.
type ack struct {
	sent    time.Duration
	changed uint64 // revision of the last change to the session's leases
}

// maxUncovered bounds the answers that wait for a lagging copy.
const maxUncovered = 16

// validity is what one holder may believe about one session. It is pure: the
// caller brings the instants. A trust only ever ends once.
type validity struct {
	policy validityPolicy
	// sent is the sending of the newest confirmed and covered keep-alive (or of
	// the first try to open the session).
	sent time.Duration
	// suspended: the machine slept after sent; nothing is believed until a
	// keep-alive of a later sending is confirmed.
	suspended bool
	resumedAt time.Duration
	ending    bool
	over      bool
	uncovered []ack // by sending
}

// newValidity counts from the FIRST sending of the command that opened the
// session: the leader sets its deadline when it applies it, which a retry may
// have made any time after that sending.
func newValidity(policy validityPolicy, firstSent time.Duration) *validity {
	return &validity{policy: policy, sent: firstSent}
}

// confirm takes a proved answer to a keep-alive. It counts at once when the
// copy has applied what it covers, else covered will count it: an answer that
// overtakes the log must not prolong a lease that the log has revoked.
func (v *validity) confirm(a ack, applied uint64) {
	if a.sent <= v.sent && !(v.suspended && a.sent >= v.resumedAt) {
		return
	}
	if a.changed <= applied {
		v.extend(a.sent)
		return
	}
	i, _ := slices.BinarySearchFunc(v.uncovered, a, func(x, y ack) int { return int(min(1, max(-1, x.sent-y.sent))) })
	v.uncovered = slices.Insert(v.uncovered, i, a)
	if n := len(v.uncovered); n > maxUncovered {
		// The oldest may be covered first, the newest is worth most.
		v.uncovered = slices.Delete(v.uncovered, n-2, n-1)
	}
}

// cover counts the answers that the copy now covers.
func (v *validity) cover(applied uint64) {
	v.uncovered = slices.DeleteFunc(v.uncovered, func(a ack) bool {
		if a.changed > applied {
			return false
		}
		v.extend(a.sent)
		return true
	})
}

// neededRevision is the smallest revision that would make an answer count.
func (v *validity) neededRevision() (revision uint64, ok bool) {
	for _, a := range v.uncovered {
		if !ok || a.changed < revision {
			revision, ok = a.changed, true
		}
	}
	return revision, ok
}

func (v *validity) extend(sent time.Duration) {
	// One way: work that was told to stop is not told otherwise, and the
	// instant at which it is made to stop does not move.
	if v.ending {
		return
	}
	v.sent = max(v.sent, sent)
	if v.suspended && sent >= v.resumedAt {
		v.suspended = false
	}
}

// markResumed has the machine wake at now: what was confirmed before may have been
// given away meanwhile, so nothing is believed until the next answer.
func (v *validity) markResumed(now time.Duration) {
	v.suspended, v.resumedAt = true, now
}

// advance moves the trust to now and tells which of its two ends have come.
func (v *validity) advance(now time.Duration) (ending, over bool) {
	v.ending = v.ending || now >= v.policy.stopAt(v.sent)
	v.over = v.over || v.ending && now >= v.policy.validUntil(v.sent)
	return v.ending, v.over
}

// end ends the trust at once: the session is gone.
func (v *validity) end() { v.ending, v.over = true, true }

// remaining is how long work may go on; not positive when nothing is believed.
func (v *validity) remaining(now time.Duration) time.Duration {
	if v.suspended || v.ending {
		return 0
	}
	return max(0, v.policy.stopAt(v.sent)-now)
}

// nextTransition is the instant at which at would tell something new.
func (v *validity) nextTransition() (at time.Duration, ok bool) {
	switch {
	case v.over:
		return 0, false
	case v.ending:
		return v.policy.validUntil(v.sent), true
	}
	return v.policy.stopAt(v.sent), true
}
