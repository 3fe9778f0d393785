package schedule

import (
	"cmp"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	defaultRetryDelay = 10 * time.Second
	// backoffLimit is where the doubling of the delay ends, unless the first delay is longer.
	backoffLimit = 10 * time.Minute
	// maxRetryDelay is the longest delay that the state machine accepts.
	maxRetryDelay = 366 * 24 * time.Hour
)

// retryAfter returns the delay before the retry of a run that has failed, or 0 if it gets none.
func (d *Definition) retryAfter(failed *fsm.ScheduledRun) time.Duration {
	if int64(failed.Failures) >= int64(d.Retries) {
		return 0
	}
	delay := cmp.Or(d.RetryDelay, defaultRetryDelay)
	for n := failed.Failures; n > 0 && delay < backoffLimit; n-- {
		delay = min(2*delay, backoffLimit)
	}
	return delay
}

// retriesLost reports whether a run that was lost is started again. lost may be nil.
func (d *Definition) retriesLost(lost *fsm.ScheduledRun) bool {
	return lost != nil && int64(lost.Attempt-lost.Failures) <= int64(d.RetryLost)
}
