package miwnode

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/shared/target"
)

// Pause stops work in the whole cluster until it is resumed, like "miwnode pause". It returns once
// the pause is committed, which can be before the run has stopped. The times of a schedule that
// fall due during a pause are skipped. The reason is shown to operators, and may be empty.
//
// The name is the first of these that exists:
//
//   - GROUP/KEY, such as shards/a or schedules/report
//   - a key that only one group has, such as the name of a schedule
//   - the name or ID of a worker, which must be started
//   - the key of a singleton
//
// Like [App.Acquire], Pause waits for Run, and for a quorum, until ctx is done. The usual errors are
// [ErrNotFound], [ErrInvalidArgument] for an ambiguous name, [ErrWrongState] for a Once, a lock or a
// stopped worker, [ErrNoQuorum], [ErrUncertain] and, once Run has returned, [ErrClosing]. It is safe
// to repeat the call.
func (a *App) Pause(ctx context.Context, name, reason string) error {
	return a.setPause(ctx, "pause", name, true, reason)
}

// Resume ends a pause, like "miwnode resume". Work that is not paused is no error. The names and
// errors are those of [App.Pause], except that a stopped worker can be resumed.
func (a *App) Resume(ctx context.Context, name string) error {
	return a.setPause(ctx, "resume", name, false, "")
}

// Trigger runs a schedule once, in addition to its due times, like "miwnode trigger". For an entry of
// [App.Schedules], the name is NAME/KEY. Trigger returns once the request is committed, before the run.
//
// The run starts after any run in progress, and the triggers that arrive until then make one run. If
// a failed run waits for its retry, Trigger starts that retry instead.
//
// It waits and fails like [App.Pause]. The error matches [ErrNotFound] until the schedule has first
// had an owner, and [ErrWrongState] if it is paused or no replica declares it.
func (a *App) Trigger(ctx context.Context, name string) error {
	return a.operate(ctx, "trigger", name, func(v *fsm.View) (fsm.Op, error) {
		resolved := target.Schedule(name, func(name string) bool {
			_, exists := schedule.Describe(v, name)
			return exists
		})
		return &fsm.TriggerSchedule{Name: resolved, By: a.svc.Node.ID()}, nil
	})
}

func (a *App) setPause(ctx context.Context, verb, name string, paused bool, reason string) error {
	return a.operate(ctx, verb, name, func(v *fsm.View) (fsm.Op, error) {
		r, err := target.ForPause(v, name, paused, a.svc.Node.AwaitsOnce(name))
		return r.SetPause(paused, a.svc.Node.ID(), reason, 0), err
	})
}

// operate submits the command that decide derives from a current replica.
func (a *App) operate(ctx context.Context, verb, name string, decide func(*fsm.View) (fsm.Op, error)) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s %q: %w", verb, name, err)
		}
	}()
	if err := a.catchUp(ctx, name); err != nil {
		return err
	}
	op, err := decide(a.svc.Cluster.View())
	if err != nil {
		return err
	}
	res, err := a.svc.Cluster.Submit(ctx, op)
	if err != nil {
		return err
	}
	return fsm.ResultErr(res)
}
