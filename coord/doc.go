// Package coord defines [Lease], and the settings of singletons and groups. Applications get these
// through package miwnode, and read about them here.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # For applications
//
//   - [Lease] is miwnode.Lease, under which all work runs.
//   - [RunnerConfig] is miwnode.SingletonConfig, and [CoordinatorConfig] is a part of miwnode.GroupConfig.
//   - [Workload] is one piece of a group's work.
//   - [Hooks] observe runs, and [StuckConfig] decides what happens to one that does not return.
//
// The rest of the package is what miwnode.App is built on.
//
// # Overview
//
// [Acquire] returns a [Lease] on a key. A [Runner] keeps a function running in
// one process of the cluster: it queues for the key, runs the function while it
// holds the lease, and hands over when the instance drains. A [Coordinator]
// declares a [Group] of workloads, each of which runs on one of the instances
// that declared it.
//
// All three use a [Cluster], which *node.Node implements. Every lease depends on
// the node's single session, which the node renews.
//
// The states of a Runner:
//
//	            granted          session valid
//	waiting ─────────────► starting ─────────────► running ◄──────┐
//	   ▲ ▲                    │                   │ │ │ │         │ restart delay
//	   │ │ backoff            │ aborted           │ │ │ └─ nil ─► resting
//	   │ └──── backing off ◄──┼───── failed ──────┘ │ │             │
//	   │        (released)    │                     │ │ drain, stop │
//	   │                      ▼          lost,      │ ▼             ▼
//	   └─ released ◄─── stopping ◄────── revoked, ──┴ draining ─► stopping ─► stopped
//	      (queues again)   │             moved          │  drain timeout
//	                       │ kill timeout               │
//	                       ▼                            ▼
//	                     stuck: hold (waits), exit (code 75), or report
//
// # Lease validity
//
// Let T be the session's TTL, M the margin and S the stop budget. The holder
// counts from the time at which it sent the last confirmed keep-alive, on a clock
// that keeps running while the machine is suspended. The leader counts from the
// time at which it received that keep-alive.
//
//	sent + T - M - S   the context is cancelled with ErrLost
//	sent + T - M       if the run has not returned, the process exits
//	received + T       the leader may grant the key to another holder
//
// A keep-alive is received after it is sent, so work stops at least M before its
// lease can pass on. M allows for clocks that run at different rates. A network
// or cluster fault does not stop work before the first of these deadlines.
//
// # Checkpoints and limits
//
// [Lease.Checkpoint] stores up to 64 KiB under the lease's key, and the next holder
// reads it with [Lease.LastCheckpoint]. A former holder cannot write, and a delayed
// write never replaces a newer one.
//
// With [Limit], a key admits several holders, first come, first served. Each has a
// slot ([Lease.Slot]), which is a lease on the key KEY#SLOT with its own token and
// checkpoint. The guarantees below then apply to each slot.
//
// # Hung work
//
// With a StallTimeout, a run must call [Lease.Heartbeat] at least that often.
// Otherwise it is cancelled with [ErrStalled] and fails with its stack. If it has
// not returned S later, the process exits so that the work can move; see
// [StuckConfig]. S is the node's stop budget.
//
// # Groups
//
// One instance of a group holds the planner lease. It calls the group's
// [placement.Assigner] ([placement.Sticky] by default) and proposes the
// resulting changes. A workload without an owner is granted in the log entry of
// the plan. A workload with an owner gets a named successor, and is granted to
// the successor in the entry that releases it:
//
//	                                   ┌─ prepares ─┐ (the owner keeps running)
//	free ──plan──► active ──plan──► successor named ──► transferring ──release──► active
//	 ▲                │                                 (asked to stop)         (new owner)
//	 └── failed, ─────┘
//	     owner died
//
// [Why] explains where a workload is placed, and [WhatIf] shows what a change of
// membership would move. A [Planner] plans groups whose members all joined
// through the API. [Record] counts the executions of a job.
//
// # Guarantees
//
//   - No two runs of one key overlap, within a process or across processes,
//     unless [PolicyReport] is chosen and the work ignores its context, or
//     the process is paused or starved beyond its lease. After a pause of over
//     2S a run gets S to return, during which only the token protects its writes.
//   - The function is called only under a valid session. If less than half of
//     the validity is left, a new keep-alive is confirmed first.
//   - Each grant of a key has a larger [Lease.Token] than all earlier ones. A run
//     that is restarted under the same grant keeps the token.
//   - A lease is released only after its work has returned. The release names
//     the token, so a late release cannot free a newer grant.
//   - Waiters are served in order of arrival across the cluster, except that among
//     Runners without Prepare, the one whose node has the least work comes first.
//     A release grants the key to the next waiter in the same log entry.
//   - A drain asks the work to finish ([Lease.Draining], [Drainable]) and cancels
//     its context after the drain timeout. A workload whose successor is
//     preparing keeps running until the successor is ready, for at most half of
//     that timeout.
//   - A panic, runtime.Goexit or an error whose methods panic, such as a nil
//     pointer, affects only the call of the run, Prepare, hook, assigner or option
//     that caused it, and is reported.
//   - An idle lease has no timer, wake-up or message of its own, and neither has
//     a group in which nothing changes.
//   - A workload runs only on an instance that declared it, and is never assigned
//     to a draining instance. It does not start until its previous run has
//     returned or the previous owner is certain to have stopped. If it is moved
//     away and back, it runs once more, with a new token.
//   - Rebalancing moves are limited in number and rate. Workloads that have no
//     owner or must leave their instance are not limited.
//   - A failing workload, a panicking assigner or a dead planner does not affect
//     other running workloads.
//
// There is no guarantee that the work is running at every moment. At most one
// process runs it, and none does while a lost lease expires.
//
// # Concurrency
//
// Leases and Runners are safe for concurrent use. A Runner calls its function on
// a separate goroutine, one call at a time. Another goroutine calls the [Hooks],
// one at a time and in order. Runner.Run, Coordinator.Run and Planner.Run block
// and own the goroutines that they start. Coordinators of different groups can
// share a node.
//
// # Errors
//
// Rejected requests match the sentinel errors of package fsm under errors.Is:
// fsm.ErrLeaseHeld, fsm.ErrWaitTimeout, fsm.ErrDraining, fsm.ErrStaleToken.
// fsm.ErrNoQuorum means that the command was not applied, and fsm.ErrUncertain
// that it may have been. context.Cause returns the reason for a cancellation:
// [ErrLost], [ErrRevoked], [ErrMoved], [ErrPaused], [ErrUnassigned],
// [ErrDrained], [ErrShutDown], [ErrStalled] or [ErrReleased].
package coord
