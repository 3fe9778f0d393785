package route

import (
	"context"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// unknownGrace is how long a request waits for its key to be declared, by default.
	unknownGrace = time.Second
	// recentlyHeld is how long a key stays known after its lease, while its only replica restarts.
	recentlyHeld = time.Minute
)

// isKnown reports whether v gives any reason to expect an owner of key.
func isKnown(v *fsm.View, key string, now time.Time) bool {
	if _, ok := v.Lease(key); ok || v.WaiterCount(key) > 0 || v.Cluster().GrantBarReason != "" {
		return true
	}
	name, workload, _ := strings.Cut(key, "/")
	if g, ok := v.Group(name); ok {
		if _, ok := g.Wanted(workload); ok {
			return true
		}
	}
	last := v.History(fsm.HistoryQuery{Key: key, Limit: 1})
	return len(last) > 0 && now.Sub(time.Unix(0, last[0].EndedAt)) < recentlyHeld
}

// isUnknown reports whether this replica is ready, and expects no owner of key.
func (r *Router) isUnknown(key string) bool {
	return r.node.ReadyErr() == nil && !isKnown(r.c.View(), key, time.Now())
}

// unknownKey notices that a request waits for a key that no replica declares.
type unknownKey struct{ since time.Time }

// confirmed reports whether key has been unknown for unknownGrace, on a replica that is up to date.
func (u *unknownKey) confirmed(ctx context.Context, r *Router, key string) bool {
	switch now := time.Now(); {
	case !r.isUnknown(key):
		u.since = time.Time{}
	case u.since.IsZero():
		u.since = now
	case now.Sub(u.since) >= unknownGrace:
		ctx, cancel := context.WithTimeout(ctx, unknownGrace)
		defer cancel()
		return r.c.Barrier(ctx) == nil && !isKnown(r.c.View(), key, now)
	}
	return false
}
