// Package voters decides which members vote: which to promote, demote or remove, and when to
// transfer leadership. It does no I/O. The leader describes its members in a [Cluster], calls
// [Cluster.Plan], applies the one [Change] that it returns, and repeats.
//
// # Who becomes a voter
//
// The nodes that bootstrap a cluster are its first voters, up to node.Config.Voters of them.
// Every other node starts as a learner.
//
// While fewer than Target voters are staying (see [Cluster.Staying]), Cluster.candidate picks
// a learner that is reachable, caught up and not leaving. It prefers the best score (see type
// score), then the zone with the fewest staying voters, then the lowest node ID.
// Cluster.planPromotion promotes that learner, provided that a majority of the new voter set is
// healthy and that no current voter may be failing (see Cluster.undecided).
//
// The first members of a StatefulSet are preferred: they improve the score, and may keep their
// votes while they are down. See [Cluster.MarkPreferred] and Cluster.keepsVote.
//
// # Order of the rules
//
// Plan returns the first change that applies:
//
//  1. Transfer leadership away from a leader that is leaving or has no vote.
//  2. Demote a failed voter, unless its successor is to be promoted first.
//  3. Promote a learner.
//  4. Demote a leaving voter, or a voter in excess of Target. If that is the leader, transfer
//     leadership first.
//  5. Remove a learner that has left or has been absent for ReapAfter.
//  6. Promote a learner that improves the score in place of a voter; rule 4 then demotes one.
//
// docs/membership.md describes the rules for operators.
package voters
