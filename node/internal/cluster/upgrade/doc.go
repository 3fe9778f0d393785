// Package upgrade raises the state version of a cluster. [Upgrader] delays a new version, so that
// the previous release can still run in the cluster. It raises a cluster that is below
// stateversion.Oldest without a delay.
//
// The previous release must be able to apply the whole log, so the delay cannot be replicated
// state. Instead each member has a [Timer]. A new member copies that of a peer, and two members
// that exchange their times both keep the shorter one. The leader exchanges times with every member
// before it raises the version, so it is enough that one member has seen an older release. The
// timers do not use the wall clock.
package upgrade
