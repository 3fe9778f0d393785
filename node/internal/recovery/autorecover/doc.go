// Package autorecover lets the survivors of a lost quorum begin a new generation.
// DESIGN.md lists the conditions, and jepsen/model/recovery.pml is a model of them.
//
// [Recoverer], in the files recoverer*.go, makes the calls and acts on them. The decisions are pure
// functions of a [Survey]. [Observations] and [Continuity] keep what must outlast a restart.
package autorecover
