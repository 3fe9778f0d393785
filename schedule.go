package miwnode

import (
	"context"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/internal/base/usercode"
)

// Missed is the policy for due times that could not start on time, because no replica held the
// schedule, or its previous run was in progress or waited for a retry.
type Missed int

// The policies for missed times.
const (
	// RunLatest runs the latest missed time and skips the earlier ones. It is the default.
	RunLatest = Missed(schedule.RunLatest)
	// SkipMissed skips the times that were due during a run or more than five seconds ago.
	SkipMissed = Missed(schedule.Skip)
	// RunAll runs the missed times within ScheduleConfig.Window in order, and skips older ones.
	RunAll = Missed(schedule.RunAll)
)

// ScheduleConfig configures a schedule. Zero fields use their defaults.
type ScheduleConfig struct {
	// Zone is the time zone of the expression, such as "Europe/Berlin". The default is UTC.
	Zone string
	// Missed is the policy for due times that could not start on time.
	Missed Missed
	// Window is how far back RunAll goes. It is required with RunAll, and refused otherwise.
	Window time.Duration
	// Timeout cancels the context of a run, which then counts as failed. The default is no limit.
	Timeout time.Duration
	// Jitter delays every run of the schedule by the same offset, which is less than Jitter.
	Jitter time.Duration
	// RetryLost is how often a run that was lost, for example in a crash, is started again with the
	// same due time. The default is never. A run that a drain or shutdown interrupts is started again
	// up to ten times without it.
	RetryLost int
	// AtMostOnce never starts a due time twice, not even if a drain or shutdown interrupts its run. Set
	// it for work that is not safe to repeat. It is refused with Retries and RetryLost.
	AtMostOnce bool
	// ExitWhenStuck exits the process with code 75 if a run is stuck, so that the schedule can
	// move. A run is stuck if it has not returned within the kill timeout after its context is
	// done. By default it is only reported, and no other run starts until it returns.
	ExitWhenStuck bool
	// Retries is how often a run that has failed is started again with the same due time. The
	// default is never. It is counted separately from RetryLost. Until the last attempt has ended,
	// no other run starts. See also [NoRetry].
	Retries int
	// RetryDelay is the delay before the first retry of a failed run. The default is ten seconds.
	// Each further delay doubles, up to ten minutes. A RetryDelay above that stays constant.
	RetryDelay time.Duration
	// MaxConcurrent limits how many entries of [App.Schedules] run at once on each replica. The
	// default is no limit. The others wait in order of arrival, as do retries and triggered runs. An
	// entry that waits has not started: it moves freely, uses no retry, and its Timeout has not begun.
	// MaxConcurrent is refused with SkipMissed, and by [App.Schedule].
	MaxConcurrent int
}

// ScheduleRun describes one run of a schedule.
type ScheduleRun struct {
	// Name is the name of the schedule. For an entry of [App.Schedules] it is NAME/KEY.
	Name string
	// Due is the scheduled time of the run, in the schedule's zone. After a plain trigger it is the
	// time of the trigger, which unlike a scheduled time is never a whole second. Two runs have
	// the same Due only if one is a retry of the other, or if an operator has repeated that time
	// with "miwnode trigger NAME --due TIME".
	Due time.Time
	// Attempt counts from 1, and rises with each retry of a failed or lost run. A repeat begins at 1.
	Attempt int
	// Manual reports that an operator has triggered the run, or its first attempt.
	Manual bool
	// Lease is the schedule's lease, with the key schedules/NAME.
	Lease *Lease
}

// Schedule calls work at the times that a cron expression gives, on one of the replicas that
// declare the name. Runs never overlap. The work must return soon after ctx is done.
//
// A run that a drain or shutdown interrupts, as in a deploy, starts again with the same due time,
// unless AtMostOnce is set. Otherwise only a retry or an operator starts a due time twice.
//
// The expression has five fields, or six with leading seconds, or is a shorthand such as
// "@daily" or "@every 10m". The day of the month can be L for the last one, and the day of the
// week FRI#2 for the second Friday or FRIL for the last.
//
//	app.Schedule("report", "0 6 * * MON-FRI", report, func(c *miwnode.ScheduleConfig) {
//		c.Zone, c.Timeout = "Europe/Berlin", time.Hour
//	})
func (a *App) Schedule(name, expression string, work func(ctx context.Context, r ScheduleRun) error, options ...func(*ScheduleConfig)) {
	def, optionErr := a.scheduleDefinition(name, expression, work, options)
	a.declare(declaration{"schedule", name}, func() error {
		if work == nil {
			return errNilFunc
		}
		if optionErr != nil {
			return optionErr
		}
		a.schedules = append(a.schedules, def)
		return def.Validate()
	})
}

// Schedules is a set of schedules that can change at run time. It is safe for concurrent use.
type Schedules struct {
	table *schedule.Table
	err   error // of the declaration
}

// Schedules declares a set of schedules that share work and options, such as one per tenant.
// [Schedules.Set] supplies the entries. Each is a schedule called NAME/KEY, and behaves like one
// of [App.Schedule]. The name must not contain a slash.
//
// Entries that are due together run concurrently. Set MaxConcurrent to limit them, or Jitter to spread
// them out.
func (a *App) Schedules(name string, work func(ctx context.Context, key string, r ScheduleRun) error, options ...func(*ScheduleConfig)) *Schedules {
	template, optionErr := a.scheduleDefinition(name, "", func(ctx context.Context, r ScheduleRun) error {
		return work(ctx, strings.TrimPrefix(r.Name, name+"/"), r)
	}, options)
	s := new(Schedules)
	s.err = a.declare(declaration{"schedules", name}, func() (err error) {
		if work == nil {
			return errNilFunc
		}
		if optionErr != nil {
			return optionErr
		}
		s.table, err = a.svc.ScheduleTable(template)
		return err
	})
	return s
}

// Set replaces the entries that this replica declares, before or during Run. It maps each key to a
// cron expression, which may begin with a time zone: "CRON_TZ=Europe/Berlin 0 6 * * *".
//
// Every replica must call Set after it starts, and when the entries change. Until the first call,
// the replica does not begin to pass its probes while others declare entries. An entry runs on a
// replica that declares it, and stops when none does. A run of a removed entry has the drain
// timeout to finish. Set does not wait for the cluster, and sends nothing if nothing has changed.
//
// Set applies the valid entries even if it returns an error, which joins one error per refused
// entry. Such an entry keeps the expression that it had in this process, if any, and is listed in
// the cluster's status until it is corrected or removed.
func (s *Schedules) Set(entries map[string]string) error {
	if s.err != nil {
		return s.err
	}
	return s.table.Set(entries)
}

func (a *App) scheduleDefinition(name, expression string, work func(context.Context, ScheduleRun) error, options []func(*ScheduleConfig)) (schedule.Definition, error) {
	var c ScheduleConfig
	err := usercode.Apply(&c, options)
	return schedule.Definition{
		Name: name, Expression: expression, Zone: c.Zone, Missed: schedule.Missed(c.Missed), Window: c.Window,
		Timeout: c.Timeout, Jitter: c.Jitter, ExitWhenStuck: c.ExitWhenStuck,
		AtMostOnce: c.AtMostOnce, RetryLost: c.RetryLost, Retries: c.Retries, RetryDelay: c.RetryDelay, MaxConcurrent: c.MaxConcurrent,
		Func: func(ctx context.Context, r schedule.Run) error {
			info := RunInfo{Kind: "schedule", Name: name, Lease: r.Lease, Due: r.Due, Attempt: r.Attempt}
			return a.call(ctx, info, func(ctx context.Context, _ *Lease) error {
				return work(ctx, ScheduleRun{Name: r.Name, Due: r.Due, Attempt: r.Attempt, Manual: r.Manual, Lease: r.Lease})
			})
		},
	}, err
}
