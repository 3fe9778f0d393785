package node

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// grantDelay returns how long a new cluster grants nothing. c must have its defaults applied.
func (c Config) grantDelay() time.Duration {
	if c.Ephemeral && c.BootstrapGrantDelay == 0 {
		return c.Timing.DrainTimeout + c.Timing.SessionTTL
	}
	return max(0, c.BootstrapGrantDelay)
}

// CheckClientTTL returns fsm.ErrInvalidArgument if a client must not open a session with this TTL,
// because its leases could outlast both an ephemeral cluster and the grant delay of the next one.
func (n *Node) CheckClientTTL(ttl time.Duration) error {
	if delay := n.core.Cfg.BootstrapGrantDelay; n.core.Cfg.Ephemeral && delay > 0 && ttl > delay {
		return fsm.Errorf(fsm.CodeInvalidArgument, "ttl is %v, but if this ephemeral cluster is lost, the next one grants its keys after %v: "+
			"use a shorter TTL, or raise --bootstrap-grant-delay (MIW_BOOTSTRAP_GRANT_DELAY) on every node", ttl, delay)
	}
	return nil
}
