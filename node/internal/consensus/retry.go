package consensus

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/node/internal/clock"
)

// WaitRetry waits before another try: until the leader changes, at the latest for a
// short while with jitter that grows with the tries.
func WaitRetry(ctx context.Context, c clock.Clock, lead Leadership, try int) error {
	timer := c.NewTimer()
	defer timer.Stop()
	timer.SetAt(c.Boot() + Backoff(try))
	select {
	case <-timer.C():
		return nil
	case <-lead.Changed():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Backoff is 20 ms, doubled with each try up to 320 ms, half of it random.
func Backoff(try int) time.Duration {
	d := 20 * time.Millisecond << min(try, 4)
	return d/2 + rand.N(d/2)
}
