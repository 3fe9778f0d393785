// Package reconcile changes the raft configuration. The leader observes the members, asks package
// voters for a plan, and makes one change at a time. A member that starts or stops asks the leader to
// respond once the changes that concern it are done.
package reconcile
