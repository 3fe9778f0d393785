package coord

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode/fsm"
)

// Execution is one execution of a job. Its Outcome and Detail are truncated to their limits,
// and control characters and invalid UTF-8 in them are replaced.
type Execution struct {
	// Key identifies the job. Defaults to the key of Lease.
	Key string
	// Lease, if set, is the lease under which the job ran. The execution is recorded only if
	// that grant is still current, so a stale holder is not counted.
	Lease *Lease
	// Outcome is a label of the caller's choice, at most 64 bytes. Defaults to "done".
	// OutcomeStarted, which requires a Lease, opens an execution that the next record under
	// the same lease closes. If the lease ends first, the execution is closed as lost.
	Outcome string
	// Detail is human-readable text of at most 512 bytes. It may have several lines.
	Detail string
}

// Outcomes with a special meaning.
const (
	OutcomeStarted = fsm.OutcomeStarted
	OutcomeDone    = fsm.OutcomeDone
	OutcomeLost    = fsm.OutcomeLost // recorded only by the state machine
)

// Record records an execution of a job and returns the job's total number of executions. An
// execution opened with OutcomeStarted is counted when it opens, not when it closes. Every
// node can read the total, the owner, the times and the last 32 executions with
// [fsm.View.Job].
//
// Record returns fsm.ErrStaleToken, and changes nothing, if this process no longer holds the
// lease. It returns fsm.ErrInvalidArgument for invalid input. After fsm.ErrUncertain the
// execution may have been recorded; after fsm.ErrNoQuorum it was not.
func Record(ctx context.Context, c Cluster, e Execution) (total uint64, err error) {
	op := &fsm.RecordJob{Key: e.Key, Outcome: fsm.Clip(e.Outcome, fsm.MaxOutcomeBytes), Detail: fsm.ClipLines(e.Detail, fsm.MaxDetailBytes)}
	if e.Lease != nil {
		if op.Key == "" {
			op.Key = e.Lease.Key()
		}
		op.LeaseKey, op.Token = e.Lease.Key(), e.Lease.Token()
	} else {
		op.InstanceId = c.InstanceID()
	}
	res, err := c.Submit(ctx, op)
	if err == nil {
		err = fsm.ResultErr(res)
	}
	if err != nil {
		return 0, fmt.Errorf("record an execution of %q: %w", op.Key, err)
	}
	return res.Total, nil
}
