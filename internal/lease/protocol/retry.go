package protocol

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/internal/clock"
)

// WaitRetry waits for Backoff(try) or until leadership changes. It returns an error if ctx is
// done first.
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

// Backoff returns a random delay between d/2 and d, where d starts at 20 ms and doubles with
// each try up to 320 ms.
func Backoff(try int) time.Duration {
	d := 20 * time.Millisecond << min(try, 4)
	return d/2 + rand.N(d/2)
}
