package wire

import "time"

// Schedules is the response to GET /v1/schedules, ordered by name.
type Schedules struct {
	Revision  uint64     `json:"revision"`
	Age       *Duration  `json:"age,omitempty"`
	Schedules []Schedule `json:"schedules"`
	Next      string     `json:"next,omitempty"`
}

// Schedule is the state of a schedule. Revision, Age, RetryLost and Recent are set only in the
// response to GET /v1/schedules/{name}.
type Schedule struct {
	Revision uint64    `json:"revision,omitempty"`
	Age      *Duration `json:"age,omitempty"`
	Name     string    `json:"name"`
	// Expression and Zone are those of the latest owner.
	Expression string `json:"expression"`
	Zone       string `json:"zone"`
	// Status is idle, running, waiting (its owner runs MaxConcurrent others of its set), retrying (it
	// waits for RetryAt), stuck (a run was canceled and has not returned), paused, unassigned (it has
	// no owner) or undeclared (no running instance has it).
	Status string `json:"status"`
	Owner  string `json:"owner,omitempty"` // instance ID
	NodeID string `json:"node_id,omitempty"`
	Pause  *Mark  `json:"pause,omitempty"`
	// TriggeredAt is the time of a trigger whose run has not started yet.
	TriggeredAt time.Time `json:"triggered_at,omitzero"`
	// TriggeredDue is the due time that this trigger repeats, if any.
	TriggeredDue time.Time `json:"triggered_due,omitzero"`
	// RetryAt is when LastRun, which has failed, is to be retried. No other run starts before that.
	RetryAt time.Time `json:"retry_at,omitzero"`
	// RetryLost reports that LastRun was lost and is to be started again.
	RetryLost bool `json:"retry_lost,omitempty"`
	// NextDue is the first due time that is neither started nor skipped, without jitter. It is
	// zero if the schedule is paused or undeclared, and in the past if it is behind.
	NextDue time.Time `json:"next_due,omitzero"`
	// LastRun is the latest run that was started.
	LastRun *JobRun `json:"last_run,omitempty"`
	// LastOutcome is the latest skip or run that has ended. It stays while the next run is in
	// progress.
	LastOutcome *JobRun `json:"last_outcome,omitempty"`
	// LastSuccessAt is when the latest successful run ended.
	LastSuccessAt time.Time `json:"last_success_at,omitzero"`
	// Counts has the number of runs that succeeded, failed or were lost, and of due times that
	// were skipped.
	Counts map[string]uint64 `json:"counts"`
	Recent []JobRun          `json:"recent,omitempty"` // runs and skips, oldest first
}

// ScheduleRequest is the body of POST /v1/schedules/{name}/trigger and of
// DELETE /v1/schedules/{name}. It is optional.
type ScheduleRequest struct {
	By string `json:"by,omitempty"`
	// Due makes a trigger repeat this past due time, in RFC 3339 format.
	Due *string `json:"due,omitempty"`
}
