package operate

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

var errRunUnknown = errors.New("the outcome of the run is unknown: it is no longer among the recent runs, or miwnode forget or a recovery has dropped the trigger; see miwnode schedules")

// triggeredRun finds the attempts that follow from a trigger in the records of a schedule.
type triggeredRun struct {
	earlier uint64    // the number of runs that had started before the trigger
	due     time.Time // that all attempts share; zero until it is known
}

// progress is the state of a triggered run.
type progress struct {
	text    string
	done    bool // it has succeeded
	notable bool // it is held up by something that the user may not expect
}

// newTriggeredRun takes the schedule as it was before the trigger, and the due time that the trigger
// repeats, or zero.
func newTriggeredRun(before wire.Schedule, repeats time.Time) *triggeredRun {
	if repeats.IsZero() && !before.RetryAt.IsZero() && before.LastRun != nil {
		repeats = before.LastRun.Due
	}
	return &triggeredRun{runsStarted(before), repeats}
}

func runsStarted(s wire.Schedule) uint64 {
	n := s.Counts[fsm.OutcomeSucceeded] + s.Counts[fsm.OutcomeFailed] + s.Counts[fsm.OutcomeLost]
	if s.LastRun != nil && s.LastRun.Outcome == fsm.OutcomeStarted {
		n++
	}
	return n
}

// follow returns the progress of the run in a state of the schedule after the trigger. It returns an
// error if the run has ended without success, or cannot start.
func (t *triggeredRun) follow(s wire.Schedule) (progress, error) {
	if runsStarted(s) < t.earlier {
		return progress{}, errRunUnknown
	}
	runs := slices.DeleteFunc(slices.Clone(s.Recent), func(r wire.JobRun) bool { return r.Skipped > 0 })
	runs = runs[max(0, len(runs)-int(runsStarted(s)-t.earlier)):]
	if t.due.IsZero() {
		t.due = plainTriggerDue(s, runs)
	}
	runs = slices.DeleteFunc(runs, func(r wire.JobRun) bool { return !r.Due.Equal(t.due) })
	retried := s.LastRun != nil && s.LastRun.Due.Equal(t.due) && (!s.RetryAt.IsZero() || s.RetryLost)
	switch {
	case !s.TriggeredAt.IsZero() && s.TriggeredDue.Equal(t.due):
		return pending(s, "the run has not started", false)
	case len(runs) == 0 && retried:
		return pending(s, "the retry has not started", false)
	case len(runs) == 0:
		return progress{}, errRunUnknown
	}
	run := runs[len(runs)-1]
	text := fmt.Sprintf("attempt %d of the run due at %s", run.Attempt, describe.WholeSeconds(run.Due))
	code := cli.ExitFailed
	switch run.Outcome {
	case fsm.OutcomeStarted:
		return progress{text: text + " is running on " + run.NodeID}, nil
	case fsm.OutcomeSucceeded:
		return progress{text: text + " succeeded on " + run.NodeID, done: true}, nil
	case fsm.OutcomeLost:
		text, code = text+" was lost on "+run.NodeID, cli.ExitLeaseLost
		// Only a replica that declares the schedule knows whether it retries a lost run.
		retried = retried || s.Status == "undeclared" && s.LastRun.Due.Equal(t.due)
	default:
		text += " failed on " + run.NodeID + ": " + run.Detail
	}
	if retried {
		return pending(s, text+"; no retry has started yet", true)
	}
	return progress{}, cli.WithExitCode(code, errors.New(text))
}

// plainTriggerDue returns the due time of the run that a trigger without one has led to, or zero if
// that has not started. runs are those that started after the trigger.
func plainTriggerDue(s wire.Schedule, runs []wire.JobRun) time.Time {
	// Only such a trigger has a due time that is not a whole second.
	if i := slices.IndexFunc(runs, func(r wire.JobRun) bool { return r.Attempt == 1 && r.Due.Nanosecond() != 0 }); i >= 0 {
		return runs[i].Due
	}
	if !s.TriggeredAt.IsZero() && s.TriggeredDue.IsZero() {
		return time.Time{}
	}
	// A run has failed just before the trigger, which has therefore started its retry.
	if i := slices.IndexFunc(runs, func(r wire.JobRun) bool { return r.Attempt > 1 }); i >= 0 {
		return runs[i].Due
	}
	if !s.RetryAt.IsZero() && s.LastRun != nil {
		return s.LastRun.Due
	}
	return time.Time{}
}

// pending returns the progress of a run whose next attempt has yet to start.
func pending(s wire.Schedule, text string, notable bool) (progress, error) {
	switch s.Status {
	case "paused":
		return progress{}, fmt.Errorf("%s, and the schedule is paused; the run continues after miwnode resume", text)
	case "undeclared", "stuck":
		return progress{text: text + ", and the schedule is " + s.Status, notable: true}, nil
	}
	return progress{text: text, notable: notable}, nil
}
