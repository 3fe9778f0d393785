package coord

import (
	"errors"
	"time"

	"github.com/miwnode/miwnode/internal/shared/work"
)

// runAction is what a Runner does after its function has returned.
type runAction uint8

const (
	restRun     runAction = iota // keep the lease, and run again after the restart delay
	repeatRun                    // keep the lease, and run again as soon as it is valid
	completeRun                  // release the lease, and stop
	failRun                      // release the lease with the failure
	leaveRun                     // release the lease, because the work was asked to stop
)

// afterRun is the policy of singletons and workloads. stopping reports whether the grant is being given
// up. That can begin after the function has returned, for the same reason that made it return.
func afterRun(r work.Result, stopping bool, policy RestartPolicy) runAction {
	switch {
	case r.Outcome == work.Stalled:
		return failRun
	case stopping: // the backoff of a failure would delay the next owner
		return leaveRun
	case r.Outcome == work.Interrupted:
		return repeatRun
	case r.Outcome == work.Failed:
		return failRun
	case policy == RestartAlways:
		return restRun
	}
	return completeRun
}

// ranWell reports whether a run resets the count of failures: it returned nil, or worked for resetAfter.
func ranWell(r work.Result, resetAfter time.Duration) bool {
	if s, ok := errors.AsType[*stalledRun](r.Failure()); ok {
		return r.Took-s.timeout >= resetAfter
	}
	return r.Err == nil || r.Took >= resetAfter
}
