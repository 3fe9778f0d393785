package worker

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// outcomeOf is the policy of workers. Unlike a schedule, a worker has no natural end, so what a run
// returns after any request to stop has no effect. superseded reports whether a reload or the end of the
// grant has come since the run returned.
func outcomeOf(r work.Result, superseded bool) string {
	switch {
	case r.Outcome == work.Stalled:
		return OutcomeFailed
	case r.Stop != work.NotStopped, superseded:
		return OutcomeStopped
	case r.Outcome == work.Failed:
		return OutcomeFailed
	}
	return OutcomeDone
}

// isFinal reports whether r would end the worker for good.
func (s *supervisor) isFinal(r work.Result) bool {
	trial := s.restartPolicy
	return r.Stop == work.NotStopped && !trial.afterRun(r.Err, r.Took, 0).again
}

// runError returns the error to show for a run, which may be nil.
func runError(r work.Result) error {
	switch {
	case r.Outcome == work.Stalled:
		return r.Cause
	case r.Stop != work.ByLapse && r.Stop != work.BySignal:
		return r.Err
	case r.Err == nil:
		return r.Cause
	}
	return fmt.Errorf("%w: %v", r.Cause, r.Err)
}

// reportRunEnd passes the outcome of a run to its output and the Returned hook, and logs the error of
// a stopped run.
func (s *supervisor) reportRunEnd(rec *fsm.Worker, r work.Result, outcome string) {
	if stopped := outcome == OutcomeStopped || r.Outcome == work.Stalled; stopped && !r.Clean {
		s.log.Warn("run failed while stopping", slog.Any("error", r.Err))
	}
	for line := range strings.Lines(runEndText(outcome, r.Took, runError(r))) {
		s.output.add(logKeyOf(rec), s.lease.Token(), "run", strings.TrimRight(line, "\r\n"))
	}
	if hook := s.cfg.Hooks.Returned; hook != nil {
		usercode.Logged(s.log, "hook", func() { hook(s.id, rec.Runtime, outcome, r.Took) })
	}
}

// runEndText describes the end of a run in the worker's output.
func runEndText(outcome string, took time.Duration, err error) string {
	text := fmt.Sprintf("ended after %v: %s", took.Round(time.Millisecond), outcome)
	if err != nil {
		text += ": " + fsm.ClipLines(fmt.Sprint(err), maxLine)
	}
	return text
}
