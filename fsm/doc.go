// Package fsm implements the replicated state machine of miwnode. The state holds
// sessions, instances, leases and their queues, groups and their workloads, workers,
// checkpoints, job executions, cached results and the event history. The package is pure:
// it uses no clock, no I/O and no goroutines. [Machine] adapts it to hashicorp/raft. It is
// for miwnode's own packages and for tools that read the state directly. Applications need
// only the packages miwnode, client and miwtest.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # Overview
//
// A log entry is a [Batch] of commands such as [Acquire] and [OpenSession], each
// wrapped by [NewCommand]. [State.Apply] applies an entry and returns an [Outcome],
// which has one [Result] per command, in order, and an [Event] for each change.
// [State.View] returns an immutable [View] of the current revision in constant time,
// and all reads go through a View. [View.Snapshot] and [ReadSnapshot] copy the state
// between nodes.
//
// # Guarantees
//
//   - Equal entries produce equal states, byte for byte ([View.Hash]), regardless of
//     which snapshots were taken and restored in between.
//   - A refused command changes nothing. Its Result has a stable [Code].
//   - A key has at most one holder. The entry that ends a grant also makes the next
//     one, unless no waiter may have the key, or a lock delay or a minimum hold bars it.
//   - An acquire with a limit gets a lease on a slot, KEY#SLOT. A key never has more
//     slots in use than the limit of any of their holders.
//   - Only the current, unrevoked grant of a key writes its [Checkpoint], and a write
//     never replaces a later one of the same grant.
//   - Tokens increase over all grants of all keys and stay below 2^53. Release,
//     transfer and revoke name the token, never just the key.
//   - A group grants a workload only while it is wanted and not paused, and only to a
//     live member that declares it and is neither draining nor cordoned. A plan is
//     applied only if its inputs are unchanged.
//   - The outcome of a worker's load is applied once, and only for the attempt that it
//     names. A start requested during a load is never lost, and a deleted worker never
//     reappears.
//   - A leader's decision (expiring a session, freeing a revoked or barred key,
//     clearing a mark) is refused in any term other than the one it carries.
//   - A command with a sequence number is applied once, however often it is proposed.
//     A duplicate gets the first result, checked against the current state.
//   - Every transition emits one event, in the entry that made it. A reader can detect
//     that it has missed events. Checkpoints emit none.
//   - An entry that this binary does not understand halts the Machine. The replica is
//     left unchanged and no later entry is applied.
//   - Session IDs are secrets. They never appear in events, history or errors.
//
// # Concurrency
//
// One goroutine owns a State; in a Machine it is raft's apply goroutine. Any number of
// goroutines may read a View for any length of time, and Apply never waits for them.
// Values returned by a View are shared and must not be modified. The Machine methods
// View, Wait, Watch and Halted are safe for concurrent use.
//
// # Errors
//
// [ResultErr] converts a Result to an [*Error], which matches the sentinel of its code
// with errors.Is. [CodeOf] returns the code of an error. A [*VersionError] reports
// that a newer binary is needed. The package panics only on a broken internal
// invariant, and the Machine then halts.
//
// # Testing
//
// The transcripts in testdata/scenario document the rules. testdata/wire and
// testdata/snapshot hold every released encoding. "go test ./fsm -update" rewrites
// these files; review the diff, because released encodings must not change. The
// model_*_test.go files hold a simple reference model, which the tests compare with
// State on random histories.
package fsm
