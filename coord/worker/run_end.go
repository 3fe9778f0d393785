package worker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/usercode"
	"github.com/miwnode/miwnode/internal/hook/runwatch"
	"github.com/miwnode/miwnode/internal/hook/termwatch"
)

// signalled reports whether a signal to all processes of the node may have ended a run. It waits
// for that signal only if the result would be final.
func (s *supervisor) signalled(signals termwatch.Watch, err error, took time.Duration) bool {
	if trial := s.restartPolicy; trial.afterRun(err, took, 0).again {
		return signals.Seen()
	}
	return signals.Await(s.ctx, s.lease.Heartbeat)
}

// signalledError replaces the result of such a run. An error is probably due to the signal.
func signalledError(result error) error {
	if result == nil {
		return termwatch.ErrSignalled
	}
	return fmt.Errorf("%w: %v", termwatch.ErrSignalled, result)
}

// interrupted reports whether the result of a run says nothing about the worker, which runs again.
func interrupted(err error) bool {
	return errors.Is(err, runwatch.ErrInterrupted) || errors.Is(err, termwatch.ErrSignalled)
}

// reportRunEnd passes the outcome of a run to its output and the Returned hook, and logs the error of
// a stopped run.
func (s *supervisor) reportRunEnd(rec *fsm.Worker, err error, took time.Duration, stopped bool) {
	outcome, shown := OutcomeDone, err
	switch {
	case errors.Is(context.Cause(s.ctx), coord.ErrStalled):
		outcome, shown = OutcomeFailed, context.Cause(s.ctx)
	case stopped:
		outcome = OutcomeStopped
	case err != nil:
		outcome = OutcomeFailed
	}
	if stopped && !usercode.StoppedCleanly(s.ctx, err, runwatch.ErrInterrupted, termwatch.ErrSignalled, coord.ErrDrained, coord.ErrShutDown, fsm.ErrDraining, fsm.ErrClosing) {
		s.log.Warn("run failed while stopping", slog.Any("error", err))
	}
	for line := range strings.Lines(runEndText(outcome, took, shown)) {
		s.output.add(logKeyOf(rec), s.lease.Token(), "run", strings.TrimRight(line, "\r\n"))
	}
	if hook := s.cfg.Hooks.Returned; hook != nil {
		usercode.Logged(s.log, "hook", func() { hook(s.id, rec.Runtime, outcome, took) })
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
