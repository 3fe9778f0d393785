// Package raftsupervisor runs hashicorp/raft: it starts, restarts and stops it, proposes
// entries, and changes its configuration and leader.
package raftsupervisor
