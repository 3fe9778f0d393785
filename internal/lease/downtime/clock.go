package downtime

import (
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/pb/fsmpb"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// sharedClock maps this node's boot clock to one that all nodes share. A follower adopts the
// leader's from each keep-alive response and continues it if it becomes the leader, so wall
// clocks do not matter. A node that leads before it has followed starts a new clock, with a new
// ID.
type sharedClock struct {
	local clock.Clock
	id    uint64
	// The shared clock was between lo and hi ahead of the boot clock at syncedAt. A leader
	// uses hi, so that the shared clock does not step back when the leader changes.
	lo, hi   time.Duration
	syncedAt time.Duration
	synced   bool
	slack    time.Duration // allows for the drift of other nodes between their keep-alives
	// The wall clock read wallRead when the boot clock read bootRead.
	wallRead int64
	bootRead time.Duration
}

// wallReuse is how long a comparison of the wall and boot clocks is reused. Reading the boot
// clock takes a system call, and a busy node converts thousands of instants at once.
const wallReuse = time.Millisecond

func newSharedClock(local clock.Clock, renewInterval time.Duration) sharedClock {
	return sharedClock{local: local, id: rand.Uint64() | 1, syncedAt: local.Boot(), slack: clock.Drift(2 * renewInterval)}
}

// lead returns the leader's reading for a request that arrived at the given instant.
func (c *sharedClock) lead(arrived time.Duration) *nodepb.ClockReading {
	now := c.local.Boot()
	c.lo, c.syncedAt, c.synced = c.hi, now, true
	return &nodepb.ClockReading{Clock: c.id, Arrived: int64(arrived + c.hi), Answered: int64(now + c.hi)}
}

// follow adopts the leader's reading from the response to a request sent at the given instant.
// The previous reading narrows it, so that one slow round trip does little harm.
func (c *sharedClock) follow(r *nodepb.ClockReading, sent time.Duration) {
	now := c.local.Boot()
	lo, hi := time.Duration(r.Answered)-now, time.Duration(r.Arrived)-sent
	lo = min(lo, hi) // the rates differ
	if drift := clock.Drift(now - c.syncedAt); r.Clock == c.id && c.lo-drift <= hi && lo <= c.hi+drift {
		lo, hi = max(lo, c.lo-drift), min(hi, c.hi+drift)
	}
	c.id, c.lo, c.hi, c.syncedAt, c.synced = r.Clock, lo, hi, now, true
}

// start and stop convert an instant of the boot clock. Both err toward a longer downtime, by
// the delay of one message.
func (c *sharedClock) start(t time.Duration) *fsmpb.Instant { return c.instant(t, c.hi) }
func (c *sharedClock) stop(t time.Duration) *fsmpb.Instant  { return c.instant(t, c.lo) }

// before returns a reading that is certainly not later than t.
func (c *sharedClock) before(t time.Duration) *fsmpb.Instant {
	return c.stop(t - c.slack - clock.Drift(t-c.syncedAt))
}

func (c *sharedClock) instant(t, offset time.Duration) *fsmpb.Instant {
	if wall := c.local.Wall().UnixNano(); wall < c.wallRead || wall >= c.wallRead+int64(wallReuse) {
		c.wallRead, c.bootRead = wall, c.local.Boot()
	}
	return &fsmpb.Instant{Clock: c.id, Ns: int64(t + offset), Wall: c.wallRead + int64(t-c.bootRead)}
}

// supersedes reports whether a, which has just arrived, should replace b, which may be nil.
func supersedes(a, b *fsmpb.Instant) bool {
	return a.GetClock() != b.GetClock() || a.GetNs() > b.GetNs()
}
