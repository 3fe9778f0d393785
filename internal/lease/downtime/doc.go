// Package downtime records in the history when the work under each grant started and stopped,
// from which package fsm computes the downtime between grants. It only observes: no lease
// depends on it.
//
// A live node reports its own runs (runs.go). For a holder that has died, and for a client,
// which reports nothing, the voters record when it was last known to be working (activity.go).
// That knowledge travels with keep-alives, outside the log, and each node keeps its own in a
// file in case the whole cluster dies (file.go). All times are readings of a clock that the nodes
// share (clock.go). recorder.go commits them in batches.
package downtime
