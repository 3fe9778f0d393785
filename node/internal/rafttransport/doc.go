// Package rafttransport carries raft's requests between nodes, and corrects or delays
// those that hashicorp/raft would mishandle.
package rafttransport
