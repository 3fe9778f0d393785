package worker

import (
	"time"

	"github.com/miwnode/miwnode/coord"
)

// restartPolicy decides, for one worker under one grant, what follows a run. It is
// pure but for its count.
type restartPolicy struct {
	policy      string // RestartOnFailure, RestartAlways, RestartNever
	backoff     coord.Backoff
	maxRestarts int // restarts in a row
	failures    int // failures in a row
}

// restartDecision is what follows a run: another one after a while, or the end.
type restartDecision struct {
	again bool
	after time.Duration
}

// afterRun is told how a run ended that nobody had asked to; chance lies in
// [0, 1). One that lasted for as long as the longest back-off begins a new row
// of failures.
func (r *restartPolicy) afterRun(err error, took time.Duration, random float64) restartDecision {
	if err == nil {
		r.failures = 0
		return restartDecision{again: r.policy == RestartAlways, after: r.backoff.Delay(1, random)}
	}
	if took >= r.backoff.Max {
		r.failures = 0
	}
	r.failures++
	if r.policy == RestartNever || r.failures > r.maxRestarts {
		return restartDecision{}
	}
	return restartDecision{again: true, after: r.backoff.Delay(r.failures, random)}
}
