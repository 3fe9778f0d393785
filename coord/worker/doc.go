// Package worker manages a catalog of workers: programs and functions that the cluster stores,
// loads, places, starts, stops and replaces at run time. It is for programs that host a
// catalog or add a runtime themselves. Applications declare workers with miwnode.App.Worker.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # Overview
//
// A worker is a record in the replicated state that holds its definition ([Spec]),
// the source of its code and its desired state. A [Client] reads and changes these
// records through any node. A [Catalog] acts on them for one instance: it loads code
// and runs the workers for which it has a runtime. The runtimes are [Funcs] for
// functions of the program, package execrt for commands and package wasmrt for WASI
// modules. A program can also supply its own [Runtime].
//
//	                  ┌────────────── reload ──────────────┐
//	                  ▼                                    │
//	create ──► loading ──loaded──► stopped ◄──stop──── running ──► failed
//	             │  │                 └─────start────────► ▲ ▲        │
//	             │  └──loaded, start requested─────────────┘ └─start──┘
//	             └──failed──► load_failed ──reload──► loading
//
// Loading is asynchronous: [Client.Create] returns as soon as the record is
// committed. One instance, the driver, performs the load under a lease, and another
// takes over if the driver dies. The driver reports the outcome in one command that
// carries the attempt number, so a late report is refused. A start requested during
// the load is stored in the record and takes effect with the outcome, so the two
// cannot race.
//
// A started worker is a workload of the group [fsm.WorkersGroup]. Like the workloads
// of a coord.Coordinator, it is leased to one instance at a time and can be drained
// and moved. Before a move, the destination loads its code. A running worker keeps
// its old code while a reload is in progress, and also if the reload fails. The new
// code starts under the same grant.
//
// A failed run is restarted on the same instance after a backoff, up to a limit; one
// more failure marks the worker as failed. Until then, [Worker.Failing] reports the
// failures on every instance, because each one is recorded as an execution of the job
// miw/worker/<ID>/runs. If an instance cannot load the code, the failure counts
// against that instance and another one is tried. If no instance provides what a
// worker needs, [Worker.Lacks] explains why.
//
// # Guarantees
//
//   - Two runs of a worker never overlap, on one instance or across instances, as
//     coord guarantees for the workloads of any group.
//   - No run of code begins once its instance has seen a rollback of that code, unless the
//     rollback fails to load.
//   - A load has one outcome and one event for it, however many drivers attempted it.
//   - The last start or stop request in log order wins, whatever was loading meanwhile.
//   - A deleted worker does not come back, and its ID is not reused. The exception is a worker
//     that a miwnode.App declares, which is created again under the same ID.
//   - After all instances restart, each worker is in its previous state, and
//     interrupted loads are completed.
//   - A worker that is slow to load, hangs, fails or panics does not affect other
//     workers, except that a hung load can delay other loads by ten seconds.
//   - An idle catalog uses no messages, timers or log entries.
//
// Two things are not guaranteed. A run that succeeds just as it is asked to stop may
// not count as done, and then runs again on the next instance. The same applies to a run
// during which all processes of its node got SIGTERM. Counts of consecutive
// failures belong to one grant, and are lost if its holder dies.
//
// # Concurrency
//
// Clients and Catalogs are safe for concurrent use. [Catalog.Run] blocks and owns the
// goroutines it starts. Only one Catalog can run on a node at a time. A Runtime is
// called from many goroutines; a Unit's Run is called from one at a time.
//
// # Errors
//
// A refused request matches a sentinel of package fsm: fsm.ErrNotFound,
// fsm.ErrETagMismatch, fsm.ErrWrongState or fsm.ErrInvalidArgument. Failures of loads
// and runs are not returned by any call. They are stored in the worker's record as a
// type (one of the Type constants) and a message. A Runtime creates them with [Errorf].
package worker
