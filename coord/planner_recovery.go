package coord

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// maxForgotten limits the failures that one planning pass clears.
const maxForgotten = 256

// recoveries holds the time since which each workload with a recorded failure has been running.
// The planner clears those records, so that members that joined through the API need not.
type recoveries map[recovery]time.Time

// recovery identifies a grant and the failure that it may clear.
type recovery struct{ token, failedRevision uint64 }

// due returns the commands that clear the failures of the workloads that have run for the given
// time, and when the next one will have. planner is the lease of the calling planner.
func (r *recoveries) due(pi *planInput, planner *fsm.Lease, now time.Time, after time.Duration) (ops []*fsm.ForgetFailure, next time.Time) {
	if len(pi.failures) == 0 {
		clear(*r)
		return nil, time.Time{}
	}
	running := make(recoveries)
	for w, l := range pi.leases {
		key := pi.specs[w].Key
		f := pi.failures[key]
		if f == nil || l == nil || l.Stuck != nil {
			continue
		}
		id := recovery{l.Token, f.Revision}
		since, known := (*r)[id]
		if !known {
			since = now
			if planner != nil && max(l.AcquiredRevision, f.Revision) < planner.AcquiredRevision {
				// Time spent under earlier planners counts.
				since = now.Add(-time.Duration(max(0, planner.AcquiredAt-max(l.AcquiredAt, f.At))))
			}
		}
		running[id] = since
		// The retry of a stalled run proves nothing until it has outlasted the stall timeout.
		stallTimeout, _ := f.Stall()
		if at := since.Add(max(after, 2*stallTimeout)); now.Before(at) {
			next = earliest(next, at)
		} else if len(ops) < maxForgotten {
			ops = append(ops, &fsm.ForgetFailure{Group: pi.group.Name, Workload: key, Token: l.Token, SessionId: l.SessionID})
		}
	}
	*r = running
	return ops, next
}

// forgetFailures clears the failure of each workload that has since run for the maximum backoff.
// It returns when it must be called again, or zero.
func (pl *plannerLoop) forgetFailures(ctx context.Context, v *fsm.View, pi *planInput, now time.Time) time.Time {
	own, _ := v.Lease(pl.lease.Key())
	ops, next := pl.recoveries.due(pi, own, now, pl.cfg.Backoff.Max)
	if len(ops) == 0 {
		return next
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, op := range ops {
		wg.Go(func() {
			if _, err := pl.c.Submit(ctx, op); err != nil {
				pl.log.Debug("cannot clear a failure; retrying", slog.String("workload", op.Workload), slog.Any("error", err))
			}
		})
	}
	wg.Wait()
	return earliest(next, now.Add(pl.c.Holder().Timing.RenewInterval))
}
