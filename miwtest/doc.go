// Package miwtest tests code that runs under leases, against a cluster of real nodes in one
// process, with simulated time and fault injection. The tests of an application need only this
// package and [github.com/miwnode/miwnode].
//
// # Overview
//
// [Run] starts three nodes in a testing/synctest bubble and calls a function with the
// [Cluster]. [Cluster.Deploy] runs a program on every node, and again after each restart.
// [Node.Go] runs a program on one node until that node stops. [Node.App] replaces miwnode.New,
// and [Node.Serve] and [Cluster.Do] replace an HTTP server and its clients.
//
//	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
//		c.Deploy(func(ctx context.Context, n *miwtest.Node) error {
//			app := n.App()
//			app.Singleton("mailer", sendMails)
//			return app.Run(ctx)
//		})
//		c.Crash(c.WaitOwner("mailer"))
//		c.WaitOwner("mailer") // another node takes over
//	})
//
// Faults: [Cluster.Crash], [Cluster.Pause], [Cluster.Isolate], [Cluster.Cut],
// [Cluster.LoseSession], [Cluster.Expire]. Operator actions: [Cluster.Stop], [Cluster.Start],
// [Cluster.Restart], [Cluster.Drain], [Cluster.Undrain], [Cluster.StepDown], [Cluster.Revoke],
// [Cluster.Move]. [Cluster.Chaos] injects faults at random, and [Cluster.Calm] undoes them.
//
// An [Observer] checks the operations that the code performs under its leases. Mark each
// operation that needs exclusive access:
//
//	defer obs.Begin(lease)()
//
// Time is simulated: a minute costs about 0.2 s of one core, and the clock advances only while
// every goroutine in the bubble is blocked. So everything that the code waits for must be in
// the bubble too: channels, timers, contexts, a fake of its database. Waiting on a real
// connection stops the clock.
//
// # Guarantees
//
// When the function returns, all faults are undone. The test fails unless all of these hold:
//
//   - no two runs of one key overlapped, and no two operations of one Observer under different
//     leases;
//   - no operation began under a lost lease, or continued once the lease could be granted
//     elsewhere;
//   - the tokens of a key increased from grant to grant;
//   - every run returned when it was asked to stop;
//   - nodes at the same revision have equal states, and every key has one holder;
//   - no goroutine leaked.
//
// A failed test prints the cluster's timeline. A broken rule is a [Violation]; use
// [Cluster.Expect] if a test provokes one on purpose.
//
// A crash ends a node's runs at once and cancels the contexts of its programs. Their
// goroutines keep running in the bubble and must return, but what they do is ignored. A pause
// is similar but reversible: what a paused process does is ignored, and its node's timeouts
// and timers do not fire. A process that would exit with code 75, because a run ignores its
// context, crashes instead and is restarted a second later, as a supervisor would do.
//
// # Concurrency
//
// Methods that can fail the test immediately (waits, and faults that wait) must be called from
// the test's goroutine. An Observer and a Node may be used by any goroutine in the bubble.
//
// # Errors
//
// An action that fails, or a wait that times out, fails the test.
//
// # Testing
//
// The package's own tests break each rule on purpose. examples/schedule and examples/consumer
// are programs with tests to copy.
package miwtest
