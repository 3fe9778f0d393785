package miwnode

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// RunInfo describes a run to Config.Around.
type RunInfo struct {
	// Kind is "singleton", "once", "workload", "schedule" or "worker".
	Kind string
	// Name is the name under which the work was declared. For a workload that is its group, and for an
	// entry of [App.Schedules] it is the set. The key of the lease tells their members apart.
	Name string
	// Lease is the lease of the run.
	Lease *Lease
	// Due and Attempt are those of the [ScheduleRun]. They are zero for other kinds.
	Due     time.Time
	Attempt int
}

// call calls f through Config.Around.
func (a *App) call(ctx context.Context, info RunInfo, f coord.Func) error {
	if a.around == nil {
		return f(ctx, info.Lease)
	}
	return coord.CallAround(ctx, info.Lease, func(ctx context.Context, run func(context.Context) error) error {
		return a.around(ctx, info, run)
	}, f)
}

// wrap returns a function that calls f through Config.Around. It returns nil for nil.
func (a *App) wrap(kind, name string, f coord.Func) coord.Func {
	if f == nil {
		return nil
	}
	return func(ctx context.Context, l *Lease) error {
		return a.call(ctx, RunInfo{Kind: kind, Name: name, Lease: l}, f)
	}
}
