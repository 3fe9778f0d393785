// Package harness injects faults into miwnode clusters, records what clients and work observe,
// and checks that history against the guarantees.
//
// # Overview
//
// A run has four parts. A [Nemesis] injects the faults of a seeded [Schedule] into a
// [Cluster]. Seeded clients use the cluster and write what they observe to one [Recorder].
// [Check] then checks the resulting [History], and a [Report] saves the evidence.
//
// There are two tiers. The simulation, which exists only in the tests of package jepsen, runs nodes
// in a testing/synctest bubble on an in-memory network. [Processes] runs real processes, and
// [Torture] builds `miwnode torture` on it. Both tiers record the same kind of history and
// pass it to the same checks. In both, an orchestrator can replace and scale replicas during
// the faults.
//
// # Guarantees
//
// All times in a history come from the observer's monotonic clock, never from a node. An
// operation with an unknown outcome has no return time, and its client continues as a new
// stream. A run of work counts as stopped at the last instant at which its process could act.
// A failed check is therefore a real violation, which clock skew or a lost response cannot
// explain.
//
// # Concurrency
//
// A Recorder is safe for concurrent use. A [Stream] belongs to one goroutine. Histories and
// verdicts are plain values.
//
// # Errors
//
// Check returns no error. A malformed history, such as one with overlapping calls in one
// stream, fails the check named "history".
//
// # Testing
//
// The checks are tested too. The check_*_test.go files hold small valid and invalid histories,
// and jepsen's defects_*_test.go files enable planted bugs in the product and require that the
// expected check catches each.
package harness
