// Package coordtest provides a small cluster for tests of code that uses package coord. To test an
// application that uses miwnode.App, use package miwtest.
//
// A [World] is a leader, and an [Instance] the node of one process. Both run the real state machine
// and the real lease protocol, on the fake raft of package fakecluster. There is no network or disk,
// so a test in a testing/synctest bubble takes no real time. All methods are safe for concurrent use.
//
//	w := coordtest.New(coordtest.Timing{})
//	defer w.Close()
//	a, b := w.Join("a"), w.Join("b")
//	… coord.NewRunner(a, "k", work) …
//	a.Cut()
//
// Inject faults with [Instance.Cut], [Instance.Crash], [Instance.Lag], [Instance.Fault],
// [Instance.FaultKeepAlives], [Instance.Suspend] and [World.LoseQuorum].
//
// # Differences from a node
//
//   - The leader is never an Instance, and there are no elections: [World.RestoreQuorum] takes
//     effect at once.
//   - Each command is a log entry of its own, so that a test can choose its fault. Submit on an instance
//     that is cut off always fails with fsm.ErrNoQuorum. A node returns fsm.ErrUncertain if it had
//     already sent the command; use [LoseReply] for that case.
//   - A free singleton is granted at once, and the times of runs are not recorded.
//   - There is no guard, and [Timing] is not validated.
package coordtest
