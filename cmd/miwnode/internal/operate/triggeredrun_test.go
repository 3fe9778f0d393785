package operate

import (
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func TestTriggeredRun(t *testing.T) {
	six := time.Date(2027, 1, 31, 6, 0, 0, 0, time.UTC)
	seven, plain, other := six.Add(time.Hour), six.Add(1500*time.Millisecond), six.Add(2500*time.Millisecond)
	run := func(due time.Time, attempt uint32, outcome string) wire.JobRun {
		return wire.JobRun{Due: due, Attempt: attempt, Outcome: outcome, NodeID: "n1", Detail: "disk full"}
	}
	// with returns s with the given records, of which it keeps 32.
	with := func(s wire.Schedule, records ...wire.JobRun) wire.Schedule {
		s.Counts, s.Recent = map[string]uint64{}, records[max(0, len(records)-32):]
		for _, r := range records {
			if s.Counts[r.Outcome]++; r.Skipped == 0 {
				s.LastRun = &r
			}
		}
		return s
	}
	var idle wire.Schedule
	triggered, retrying := wire.Schedule{TriggeredAt: plain}, wire.Schedule{RetryAt: seven}
	skip := wire.JobRun{Due: seven, Outcome: "skipped", Skipped: 1}
	many := []wire.JobRun{run(plain, 1, "failed")}
	for range 32 {
		many = append(many, run(seven, 1, "succeeded"))
	}
	const waits = -1
	for name, tc := range map[string]struct {
		before  wire.Schedule
		repeats time.Time
		after   wire.Schedule
		code    int
		text    string
	}{
		"pending":            {after: triggered, code: waits, text: "the run has not started"},
		"running":            {after: with(idle, run(plain, 1, "started")), code: waits, text: "is running on n1"},
		"succeeded":          {after: with(idle, run(plain, 1, "succeeded")), text: "attempt 1 of the run due at 2027-01-31 06:00:01Z succeeded on n1"},
		"failed":             {after: with(idle, run(plain, 1, "failed")), code: 1, text: "failed on n1: disk full"},
		"lost":               {after: with(idle, run(plain, 1, "lost")), code: 75, text: "was lost on n1"},
		"retry pending":      {after: with(retrying, run(plain, 1, "failed")), code: waits, text: "no retry has started yet"},
		"lost retry pending": {after: with(wire.Schedule{RetryLost: true}, run(plain, 1, "lost")), code: waits, text: "no retry has started yet"},
		"lost, undeclared":   {after: with(wire.Schedule{Status: "undeclared"}, run(plain, 1, "lost")), code: waits, text: "is undeclared"},
		"retried":            {after: with(idle, run(plain, 1, "lost"), run(plain, 2, "failed"), run(plain, 3, "succeeded"), skip), text: "attempt 3"},
		"later runs":         {after: with(retrying, run(plain, 1, "failed"), run(other, 1, "succeeded"), run(seven, 1, "failed")), code: 1, text: "06:00:01Z failed"},
		"later trigger":      {after: with(triggered, run(plain, 1, "succeeded")), text: "succeeded"},
		"earlier trigger": {
			before: with(idle, run(other, 1, "started")), after: with(triggered, run(other, 1, "failed"), run(other, 2, "succeeded"), skip),
			code: waits, text: "the run has not started",
		},
		"paused":             {after: wire.Schedule{Status: "paused", TriggeredAt: plain}, code: 1, text: "miwnode resume"},
		"paused in the run":  {after: with(wire.Schedule{Status: "paused"}, run(plain, 1, "started")), code: waits, text: "is running"},
		"starts a retry":     {before: with(retrying, run(six, 1, "failed")), after: with(retrying, run(six, 1, "failed")), code: waits, text: "the retry has not started"},
		"started a retry":    {before: with(retrying, run(six, 1, "failed")), after: with(triggered, run(six, 1, "failed"), run(six, 2, "succeeded")), text: "attempt 2"},
		"failed just before": {before: with(idle, run(six, 1, "started")), after: with(retrying, run(six, 1, "failed")), code: waits, text: "the retry has not started"},
		"retried just after": {before: with(idle, run(six, 1, "started")), after: with(idle, run(six, 1, "failed"), run(six, 2, "failed")), code: 1, text: "attempt 2"},
		"repeat pending": {
			before: with(idle, run(six, 1, "lost")), repeats: six,
			after: with(wire.Schedule{TriggeredAt: plain, TriggeredDue: six}, run(six, 1, "lost"), run(six, 2, "succeeded")), code: waits, text: "the run has not started",
		},
		"repeat failed":  {before: with(idle, run(six, 1, "succeeded")), repeats: six, after: with(idle, run(six, 1, "succeeded"), run(six, 1, "failed")), code: 1, text: "failed"},
		"repeat dropped": {before: with(idle, run(six, 1, "succeeded")), repeats: six, after: with(idle, run(six, 1, "succeeded")), code: 1, text: "unknown"},
		"forgotten":      {before: with(idle, run(six, 1, "succeeded")), after: idle, code: 1, text: "unknown"},
		"displaced":      {after: with(idle, many...), code: 1, text: "unknown"},
	} {
		p, err := newTriggeredRun(tc.before, tc.repeats).follow(tc.after)
		code, text := waits, p.text
		if err != nil {
			code, text = cli.ExitCodeOf(err), err.Error()
		} else if p.done {
			code = 0
		}
		if code != tc.code || !strings.Contains(text, tc.text) {
			t.Errorf("%s: got %d and %q, want %d and %q", name, code, text, tc.code, tc.text)
		}
	}
}
