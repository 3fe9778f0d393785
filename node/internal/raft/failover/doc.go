// Package failover starts an election as soon as the leader's process has exited, instead of
// after raft's heartbeat timeout.
//
// A voter concludes that the leader has exited if all raft connections from it have ended and a
// new connection to its address is refused, is closed without a response, or reaches another
// process. Silence is never evidence: a partition or a dead host is left to the timeout.
//
// That voter then asks the others, each of which checks for itself. If a majority of the voters
// agrees, the one with the longest log among them campaigns. The poll takes the place of raft's
// pre-vote, so a false signal at a minority raises no term and deposes no leader.
//
// The election itself is raft's. No lease depends on the evidence: as after any election, the
// new leader gives every session a full TTL.
//
// # Files
//
//   - streams.go: [Streams], which counts the raft connections from each peer
//   - detector.go: [Detector], which probes the leader and polls the voters
//   - poll.go: the decision
package failover
