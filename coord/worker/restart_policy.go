package worker

import (
	"time"

	"github.com/miwnode/miwnode/coord"
)

// restartPolicy decides whether to restart a worker after a run, under one grant. Its only
// state is the failure count.
type restartPolicy struct {
	policy      string // RestartOnFailure, RestartAlways, RestartNever
	backoff     coord.Backoff
	maxRestarts int // Config.RunRestarts
	failures    int // consecutive failures
}

// restartDecision is whether to run the worker again, and after what delay.
type restartDecision struct {
	again bool
	after time.Duration
}

// afterRun decides what follows a run that returned without being asked to stop. random, in
// [0, 1), determines the jitter. A run that lasted at least the maximum backoff resets the
// failure count.
func (r *restartPolicy) afterRun(err error, took time.Duration, random float64) restartDecision {
	if err == nil {
		r.failures = 0
		return restartDecision{again: r.policy == RestartAlways, after: r.backoff.Delay(1, random)}
	}
	if took >= r.backoff.Max {
		r.failures = 0
	}
	r.failures++
	if r.givesUp(r.failures) {
		return restartDecision{}
	}
	return restartDecision{again: true, after: r.backoff.Delay(r.failures, random)}
}

// givesUp reports whether that many consecutive failures or stalls exceed the limit.
func (r *restartPolicy) givesUp(failures int) bool {
	limited := r.maxRestarts != 0
	return r.policy == RestartNever || limited && failures > r.maxRestarts
}
