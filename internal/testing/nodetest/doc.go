// Package nodetest runs a cluster of real nodes in one test. The nodes use real raft and real
// files, on an in-memory network inside a testing/synctest bubble. It is for tests of code that
// uses package node directly. Test an application with package miwtest.
//
// # Overview
//
// [New] starts a cluster on the hosts n1, n2, … of a memnet network. Methods identify a node
// by its index, starting at 0. A node can be crashed (as by kill -9), stopped gracefully,
// paused, partitioned, given a clock with its own rate, and restarted with the same or a new
// address and the same or an empty data directory. Time is simulated, so only disk I/O takes
// real time.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := nodetest.New(t, nodetest.Config{Nodes: 3, Seed: 1})
//		leader := c.WaitLeader()
//		c.Crash(leader)
//		c.WaitLeader()
//	})
//
// # Guarantees
//
// When the test ends, every node is stopped and the invariants are checked: equal state at
// equal revision, one holder per key, increasing tokens, and no overlapping runs.
//
// # Concurrency
//
// A Cluster's methods may be called from any goroutine of the bubble.
//
// # Errors
//
// A method that returns no error fails the test if it cannot do its job.
//
// # Testing
//
// The tests of package node cover this package.
package nodetest
