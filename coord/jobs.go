package coord

import (
	"cmp"
	"context"
	"fmt"
	"strings"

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
	// "started", which requires a Lease, opens an execution that the next record under
	// the same lease closes. If the lease ends first, the execution is closed as lost.
	Outcome string
	// Detail is human-readable text of at most 512 bytes. It may have several lines.
	Detail string
}

// Record records an execution of a job and returns the job's total number of executions. An
// execution opened with OutcomeStarted is counted when it opens, not when it closes. Every
// node can read the total, the owner, the times and the last 32 executions with
// [fsm.View.Job].
//
// Record returns fsm.ErrStaleToken, and changes nothing, if this process no longer holds the
// lease. It returns fsm.ErrInvalidArgument for invalid input. After fsm.ErrUncertain the
// execution may have been recorded; after fsm.ErrNoQuorum it was not.
func Record(ctx context.Context, c Cluster, e Execution) (total uint64, err error) {
	if e.Key == "" && e.Lease != nil {
		e.Key = e.Lease.Key()
	}
	if total, err = e.submit(ctx, c); err != nil {
		return 0, fmt.Errorf("record an execution of %q: %w", e.Key, err)
	}
	return total, nil
}

// submit records e, whose Key is set.
func (e Execution) submit(ctx context.Context, c Cluster) (total uint64, err error) {
	op := &fsm.RecordJob{Key: e.Key, Outcome: fsm.Clip(e.Outcome, fsm.MaxOutcomeBytes), Detail: fsm.ClipLines(e.Detail, fsm.MaxDetailBytes)}
	if e.Lease != nil {
		op.LeaseKey, op.Token = e.Lease.Key(), e.Lease.Token()
	} else {
		op.InstanceId = c.InstanceID()
	}
	res, err := c.Submit(ctx, op)
	if err != nil {
		return 0, err
	}
	return res.GetTotal(), fsm.ResultErr(res)
}

// Record records one execution, or tick, of the job that has the lease's key. It works until the lease
// ends, also while it is draining. The outcome is as in [Execution]: "started" opens an execution that
// the next call closes, and "lost" is refused with fsm.ErrInvalidArgument.
//
// A schedule records its own runs under that key, so on its lease Record returns fsm.ErrWrongState.
// The ticks of a worker are separate from the record of its runs.
//
// The error matches ErrLost or ErrRevoked if the lease has ended. After fsm.ErrUncertain the tick
// may have been recorded; after fsm.ErrNoQuorum it was not.
func (l *Lease) Record(ctx context.Context, outcome string) error {
	err := cmp.Or(l.endedIn(l.c.View()), context.Cause(ctx))
	if strings.HasPrefix(l.Key(), fsm.SchedulesGroup+"/") {
		err = fsm.Errorf(fsm.CodeWrongState, "a schedule records its own runs: return nil or an error from the run instead")
	}
	if err == nil {
		scoped := within(ctx, l.session.Ending())
		defer scoped.end()
		tick := Execution{Key: l.Key(), Lease: l, Outcome: outcome}
		if _, err = tick.submit(scoped, l.c); err == nil {
			return nil
		}
		err = l.writeError(scoped, err)
	}
	return fmt.Errorf("record a tick of %q: %w", l.Key(), err)
}
