// Package overlap detects two runs of one key at the same time: nodes report when
// their runs start and stop, and the leader compares the intervals.
package overlap
