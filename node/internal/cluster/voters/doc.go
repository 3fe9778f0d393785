// Package voters decides which members vote. It does no I/O. The leader describes its members in a
// [Cluster]; [Cluster.Wanted] chooses the voters, and [Cluster.Plan] returns one step toward them.
// [Cluster.JoinWait] and [Cluster.ExitWait] hold back members that start or stop meanwhile.
//
// ../reconcile/DESIGN.md states the properties of these rules, and TestSearch checks them.
package voters
