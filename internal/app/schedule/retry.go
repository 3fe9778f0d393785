package schedule

import (
	"cmp"
	"errors"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/interruption"
)

const (
	defaultRetryDelay = 10 * time.Second
	// backoffLimit is where the doubling of the delay ends, unless the first delay is longer.
	backoffLimit = 10 * time.Minute
	// maxRetryDelay is the longest delay that the state machine accepts.
	maxRetryDelay = 366 * 24 * time.Hour
)

// finalError is a failure that gets no retry.
type finalError struct{ error }

func (e *finalError) Unwrap() error { return e.error }

// NoRetry marks err as a failure that gets no retry. It returns nil if err is nil.
func NoRetry(err error) error {
	if err == nil {
		return nil
	}
	return &finalError{err}
}

func isFinal(err error) bool {
	_, final := errors.AsType[*finalError](err)
	return final
}

// retryAfter returns the delay before the retry of a run that has failed with err, or 0 if it gets none.
func (d *Definition) retryAfter(failed *fsm.ScheduledRun, err error) time.Duration {
	if isFinal(err) || int64(failed.Failures) >= int64(d.Retries) {
		return 0
	}
	first := cmp.Or(d.RetryDelay, defaultRetryDelay)
	backoff := coord.Backoff{Initial: first, Max: max(first, backoffLimit), Factor: 2}
	return backoff.Delay(int(failed.Failures)+1, 0) // without jitter
}

// retriesLost reports whether a run that was lost is started again. lost may be nil.
func (d *Definition) retriesLost(lost *fsm.ScheduledRun) bool {
	if lost == nil {
		return false
	}
	if !d.AtMostOnce && interruption.Repeats(lost) {
		return true
	}
	counted := lost.Attempt - lost.Failures - min(lost.Interruptions, interruption.MaxRepeats)
	return int64(counted) <= int64(d.RetryLost)
}
