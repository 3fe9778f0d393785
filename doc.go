// Package miwnode embeds a node in a Go service, and runs each piece of the service's
// background work on exactly one replica. An [App] declares the work, and each piece runs under a [Lease].
//
// # Overview
//
// Every replica creates an [App], declares the same work and runs it:
//
//	app, err := miwnode.New(miwnode.FromEnv())
//	if err != nil {
//		return err
//	}
//	app.Singleton("mailer", sendMail)
//	app.Group("shards", keys, consume)
//	app.Schedule("report", "0 6 * * MON-FRI", report)
//	return app.Run(ctx)
//
// [FromEnv] reads the MIW_* variables of "miwnode start", which tell the replicas how to find
// each other. Without any, the program is a cluster of one node. The miwnode command manages a
// running App through the socket in its data directory. [App.ProbeHandler] and
// [App.AdminHandler] put the same routes into the program's own HTTP server.
//
// # Leases
//
// Work should finish when [coord.Lease.Draining] is closed, as during a deploy, and must return soon
// after its context is done. [coord.Lease.Sleep] watches both, and so does the context of
// [coord.Lease.UntilDrain]. Work should send [coord.Lease.Token] with every write, so that storage can
// reject a former holder. [coord.Lease.Checkpoint] stores progress for the next one. [Lease] lists
// all of these methods.
//
// # Other tasks
//
// [App.Keyed] is a group whose keys have values, as for an owner of each tenant. [Group.ByKey], [Group.ByHash]
// and [Serve] bring HTTP requests and gRPC calls to the owner of a key. [App.Once] runs a migration
// before all other work, and [App.Acquire] takes a lease for a single task, optionally with a [Limit].
// [App.Workers] creates and changes workers at run time, and [Workers.Events] follows the changes.
// [App.Drain] moves all work off a replica until [App.Undrain]. [App.Instances] lists the live replicas,
// and [App.Jobs] reads the ticks that work has recorded.
//
// # Which packages to import
//
// Applications need at most three packages of this module:
//
//   - miwnode, this package, for a service that embeds a node;
//   - [github.com/miwnode/miwnode/client], for a program that uses a cluster without being part of it;
//   - [github.com/miwnode/miwnode/miwtest], for tests.
//
// The others are the parts that an App is built from. They serve rare needs, such as a custom
// assigner or another worker runtime, and [App.Node] and [App.Cluster] lead to them.
// Only those of their names that the manual or this package uses are stable.
//
// # The guard
//
// On Linux, a running App starts a second process of the same binary, which frees the leases
// at once if the program crashes. This package's initialization takes that process over, so it
// never runs main, TestMain or the initialization of a package that imports this one. Other
// packages may be initialized in it first. Importing this package also makes a program that
// is PID 1 reap orphaned processes.
//
// # Testing
//
// Package miwtest runs the same declarations on three nodes with simulated time and faults:
// use its Node.App in place of [New].
package miwnode
