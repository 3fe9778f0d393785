// Package schedule runs functions at the times that cron expressions give, once per due time
// in the whole cluster.
//
// # Overview
//
// Each schedule is a workload of the group fsm.SchedulesGroup. The holder of its lease waits
// for the next due time, claims it in the replicated log, calls the function and records the
// outcome. The state machine keeps a cursor per schedule that never moves back, so no due time
// is started twice, except after a drain has interrupted its run, by a retry, or at an operator's request.
// A schedule that is not due writes nothing.
//
// # Accounting
//
// Every due time ends as succeeded, failed, lost or skipped.
//
//   - A run fails if its function returns an error, panics or exceeds the timeout. One that
//     ignores the timeout is also stuck, and its holder keeps the lease until it returns.
//     [Definition.Retries] starts it again after a delay. That retry is in the replicated state,
//     so any holder runs it, whatever its own Definition says. An error from [NoRetry] gets none.
//   - A run is lost if its lease ends before the outcome is recorded, or if its context was
//     canceled before it returned, whatever it returned. [Definition.RetryLost] starts it again.
//     Failed and lost attempts are counted separately.
//   - A lost run whose holder was draining or stopping is started again up to ten times, unless
//     [Definition.AtMostOnce] is set or an operator had paused or revoked it. Those attempts do
//     not count toward RetryLost. The next holder decides, by a mark in the replicated state.
//   - Runs never overlap. Times that fall due during a run, before a retry, or while there is no
//     holder, follow [Definition.Missed].
//   - Times that fall due while the schedule is paused, or before a recovery, are skipped.
//     A schedule remembers 10,000 pauses that it has not yet caught up with. Beyond that, it also
//     skips the due times between the oldest ones.
//
// # Moves and deploys
//
// A move to another instance waits for the run in progress, however long it takes. A drain or a
// pause lets it continue for the drain timeout.
//
// The holder's own Definition applies. If its expression or zone differs from the stored one,
// it first runs or skips the times that the stored one made due before it took over, and then
// stores its own. So exactly one expression is in force at every instant. If the schedule was
// undeclared meanwhile, the holder skips all those times. Each Scheduler watches the group to know
// that. For the time before it started, it goes by when the declaring members joined.
//
// # Tables
//
// The entries of a [Table] are ordinary schedules, and the replicated state does not know the
// table. A removed entry keeps its record, and so its cursor, until it has been due for a week or the
// state machine needs the room. An entry without a record is first due after the present.
//
// With [Definition.MaxConcurrent], the entries share that many slots on each instance, in order of
// arrival. A holder takes a slot before it claims a run, and keeps it until the function has returned.
// An entry that waits has therefore written nothing, and the next holder finds its time still due.
// The wait does not make that time missed, but a new holder judges it afresh. Other nodes read the
// limit from the labels of the workload, and infer the wait from the owner's runs; see [Occupancy].
//
// # Clocks
//
// The cluster's time, as the holder's node knows it, decides when a time is due, so a minority of
// wrong clocks has no effect. If some nodes do not respond and no majority of the clocks agrees,
// the last agreed time continues. If the clocks are evenly split, those nearer to that time count,
// or the earlier ones if no running node knows it.
//
// If the cluster's time steps back, nothing runs until it passes the cursor. If it steps forward,
// the times in between count as missed. After a correction, the schedule then waits for the times
// that it has already used up; "miwnode forget NAME" restarts it from the present. The cluster
// refuses a claim that is more than a minute ahead of the entry's stamp; if that persists, the
// schedule moves.
package schedule
