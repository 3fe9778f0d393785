// Package checksum summarizes a replica so that nodes can detect divergence.
//
// A [Recorder] updates the checksums as entries are applied. Nodes exchange summaries of their
// [History], and [Mismatches] tracks the peers that disagree.
package checksum
