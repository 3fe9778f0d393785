package apiclient

import (
	"errors"
	"math/rand/v2"
	"time"
)

// The first and the longest pause of a Backoff.
const (
	MinPause = 200 * time.Millisecond
	MaxPause = 3 * time.Second
)

// maxRetryAfter limits the pause that a response can ask for. A proxy's error page may name hours.
const maxRetryAfter = 10 * time.Second

// Backoff spaces the attempts of a client. The zero value is ready to use.
type Backoff struct{ pause time.Duration }

// Next returns the pause after a failed attempt, without jitter. The time since the attempt began
// counts as part of the pause.
func (b *Backoff) Next(began time.Time) time.Duration {
	b.pause = min(max(b.pause+b.pause/2, MinPause), MaxPause)
	return max(0, b.pause-time.Since(began))
}

// Jitter shortens d by up to a third, so that clients do not send at the same moments.
func Jitter(d time.Duration) time.Duration { return d - rand.N(d/3+1) }

// RetryAfter returns the pause that the response in err asks for, or 0. It is long enough for Jitter
// not to take it below the response's header Retry-After.
func RetryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*Error](err); ok {
		return min(e.retryAfter, maxRetryAfter) * 3 / 2
	}
	return 0
}
