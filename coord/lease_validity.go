package coord

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// maxSessionTTL is the longest TTL of a node's session.
const maxSessionTTL = 60 * time.Second

// grantStatus is the status of a grant in the local replica.
type grantStatus uint8

const (
	held    grantStatus = iota
	moving              // held, with a transfer requested
	revoked             // revoked; the key is freed T after the revocation was applied
	gone                // no such grant: the key is free or was granted again
)

// lookupGrant returns the status of a grant in v. It is a single lookup that does not
// allocate, which keeps Lease.Valid cheap.
func lookupGrant(v *fsm.View, key, session string, token uint64) (grantStatus, *fsm.Lease) {
	l, ok := v.Lease(key)
	if !ok || l.Token != token || l.SessionID != session {
		return gone, nil
	}
	switch l.State {
	case fsm.Held:
		return held, l
	case fsm.Transferring:
		return moving, l
	case fsm.Revoked:
		return revoked, l
	}
	return gone, nil // barred: the token belongs to a grant that has ended
}

// minValidity returns the validity that a session needs for a run to start without a new
// keep-alive: half of the TTL less the minimum margin, a tenth of the TTL. A session that
// renews on time always has more.
func minValidity(ttl time.Duration) time.Duration { return (ttl - ttl/10) / 2 }

// stopGrace returns how long a run that must stop immediately has to return before it is
// stopped by force. The margin is at least a tenth of the TTL. Half of it covers clock drift,
// and this is the other half.
func stopGrace(ttl time.Duration) time.Duration { return ttl / 20 }

// validitySample is one reading of a session's validity, and the revision of the local replica
// read after it.
type validitySample struct {
	until    time.Time // when the session is ending, according to this reading
	revision uint64
}

// revokedUntil returns the time until which a run is certain to be exclusive after its lease
// was revoked at the given revision.
//
// A keep-alive response counts only once the replica has applied the revision that the
// response covers. Validity sampled before the replica applied the revocation therefore comes
// from keep-alives sent before it, and expires before the leader frees the key, T after the
// revocation. Without such a sample there is no guarantee, and the result is zero.
func revokedUntil(samples []validitySample, revision uint64) time.Time {
	for i := len(samples) - 1; i >= 0; i-- {
		if samples[i].revision < revision {
			return samples[i].until
		}
	}
	return time.Time{}
}
