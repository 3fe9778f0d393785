// Package coordtest provides an in-memory fake cluster for tests of code that uses package
// coord. It is for programs that call coord directly. To test an application that uses
// miwnode.App, use package miwtest.
//
// # Overview
//
// A [World] keeps a real replicated state (package fsm) and acts as the leader: it commits
// commands, expires sessions and marks, and frees revoked keys. An [Instance] stands for the
// node of one process: it implements coord.Cluster, keeps its own replica, renews its session
// and reports when the session is no longer valid. There is no raft, network or disk. All
// timers use package time, so a test in a testing/synctest bubble takes no real time. To test
// against real nodes, use package miwtest.
//
//	w := coordtest.New(coordtest.Timing{})
//	defer w.Close()
//	a, b := w.Join("a"), w.Join("b")
//	… coord.NewRunner(a, "k", work) …
//	a.Cut()
//
// # Guarantees
//
// An Instance follows the protocol of a node, and a conformance suite runs the same cases
// against both. A session is valid from the sending of the last confirmed keep-alive. A
// response counts only once the replica has applied what it covers. A session that is ending
// is lost for good. An unclaimed grant is released after a second. A key stays busy in its
// process until its run has returned.
//
// # Differences from a node
//
//   - The leader is never an Instance, and there are no elections: [World.RestoreQuorum] takes
//     effect at once.
//   - Submit on an instance that is cut off always fails with fsm.ErrNoQuorum. A node returns
//     fsm.ErrUncertain if it had already sent the command; use [LoseReply] for that case.
//   - Keep-alives are sent only once per renew interval and by Confirm. A node also retries a
//     failed one with backoff, sends one right after a suspend, and counts a response however
//     late its replica catches up. Confirm returns an injected fault instead of retrying.
//   - [Instance.Crash] leaves the channels of SessionEnding and SessionEnded open, as a killed
//     process sees neither. An Instance still serves Submit and Barrier after it has left.
//   - Started and Finished only show in [Instance.Runs]; overlapping runs are not detected.
//   - [Timing] is not validated, and Submit never returns fsm.ErrOverloaded.
//   - There is no HeldUp, FetchArtifact or Spawn method.
//
// # Concurrency
//
// All methods are safe for concurrent use.
//
// # Errors
//
// An Instance returns the errors that coord.Cluster documents.
//
// # Testing
//
// Inject faults with [Instance.Cut], [Instance.Crash], [Instance.Lag], [Instance.Fault],
// [Instance.FaultKeepAlives], [Instance.Doubt] and [World.LoseQuorum].
package coordtest
