package coord

import (
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// spreadWait is how long a free singleton waits for more replicas to ask for it. It leaves time for
// the commits before and after it within half a second.
const spreadWait = 450 * time.Millisecond

// awaitsReplicas reports whether the key is free and could be granted, but is waiting for more replicas
// to ask. The state machine has no clock, so a waiter ends that wait by repeating its Acquire.
func awaitsReplicas(v *fsm.View, g *grant) bool {
	for range v.LeasesOf(g.key) {
		return false
	}
	barred := v.SingletonPause(g.key) != nil || v.Cluster().GrantBar != 0
	return !barred && !marked(v, g.session.ID())
}
