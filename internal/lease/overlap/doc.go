// Package overlap detects two runs of one key at the same time: nodes report when their runs
// start and stop, and the leader compares the intervals.
//
// reporter.go is each node's side. detector.go is the leader's side, with its records in
// tracked.go. intervals.go maps instants from one clock to another.
package overlap
