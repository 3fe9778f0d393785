// Package subscription tells the leader which changes a learner is waiting for.
//
// The leader replicates to a subscribed learner in batches, except when one of its topics
// changes or it has a request in progress; see package rafttransport. A subscription only affects
// how soon entries arrive. One that is stale or lost delays a change by at most a raft timeout,
// and a learner without one gets every entry at once.
package subscription
