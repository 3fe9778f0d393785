// Package raftsupervisor runs hashicorp/raft: it starts, restarts and stops it, proposes
// entries, and changes its configuration and leader.
//
// # Files
//
//   - supervisor.go: [Supervisor], raft's lifecycle and settings, and proposals
//   - timeouts.go: timeouts that follow the measured delays, and the leader lease
//   - bootstrap.go: detection and repair of an interrupted bootstrap
//   - members.go: configuration changes, most of which package voters plans
//   - compaction.go: when to take a snapshot, and how much of the log to keep
//   - transfer.go: leadership transfer, resignation and early elections
//   - replay.go: the state machine wrapper that skips applied entries
package raftsupervisor
