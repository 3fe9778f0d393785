package coord

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
)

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

// stopGrace returns how long a run that must stop immediately has to return before it is
// stopped by force. The margin is at least a tenth of the TTL. Half of it covers clock drift,
// and this is the other half.
func stopGrace(ttl time.Duration) time.Duration { return ttl / 20 }
