// Package rafttransport carries raft's requests between nodes, and corrects or delays those
// that hashicorp/raft would mishandle.
//
// It also upholds one half of the durability guarantee. A leader replicates entries before
// they are on its own disk (see package raftstore), so Transport.append withholds each
// acknowledgement from raft until they are.
//
// # Files
//
//   - config.go: construction
//   - transport.go: [Transport] and its record of each peer
//   - replication.go: outgoing appends, heartbeats and snapshots
//   - commitnotice.go: empty appends that announce a new commit index
//   - learners.go: batched replication to learners that are not waiting for anything
//   - delays.go: how late the peers respond, and whether a majority still does
//   - election.go: requests for votes
//   - inbox.go: incoming requests
//   - failpoints.go: fault injection for tests
package rafttransport
