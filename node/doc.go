// Package node runs one member of a cluster inside the calling process: raft, gossip, the RPC
// transport and the replicated state. It is for programs that assemble a node themselves.
// Applications need only packages miwnode, client and miwtest.
// Only the names that the manual or package miwnode uses are stable. The others may change in any release.
//
// # Overview
//
// [New] validates a [Config], locks the data directory and creates the node. [Node.Run] starts
// it, blocks, and shuts down gracefully when its context is done. A node finds its peers at
// the addresses in Config.Join, and either bootstraps a cluster with them or joins theirs. It
// is ready ([Node.Ready], [Node.ReadyErr]) once it knows a leader and its replica has caught
// up. The leader promotes, demotes and removes members as nodes come and go; see
// Config.MinVoters and Config.Ephemeral.
//
//	n, err := node.New(node.Config{DataDir: "data", Join: []string{"app:7400"}, BootstrapExpect: 3})
//	if err != nil {
//		return err
//	}
//	g.Go(func() error { return n.Run(ctx) })
//
// A program uses a node through package coord, which provides leases, runners and drains;
// *Node implements coord.Cluster. Package api serves a node over HTTP.
//
// # Guard process
//
// If a program imports package miwnode, each of its nodes gets a guard: a small
// process of the same binary that outlives the program. If the program crashes, the guard
// stops the commands started by [Node.Spawn] and closes the node's session through any peer,
// so that its leases are granted elsewhere within milliseconds.
//
// Without that import, or on a system without guard support, Run logs a warning and continues. A
// crash is then detected only when the node restarts on the same data directory or its session
// expires, and Spawn fails. A node with a custom Config.Network has no guard.
//
// # Data directory
//
// The second column names the internal package that owns the file.
//
//	lock              datadir      locked while the node is in use
//	journal, raft.db  raftstore    the raft log, term and vote
//	snapshots/        raftstore    raft snapshots
//	node.json         datadir      the node's identity
//	joined.json       datadir      the point in the log at which it joined
//	peers.json        datadir      the last known addresses of its peers
//	promise.json      bootstrap    its commitment to a bootstrap set, or its promise to a recovery
//	upgrade.json      upgrade      how much of the upgrade delay has passed
//	diverged.json     health       its replica has differed from the majority
//	left.json         generation   Leave has stopped it
//	superseded.json   generation   it has met a later generation
//	lost.json         rivals       its cluster has lost to a rival, or has lost all its voters
//	served.json       rivals       how long its cluster has been able to grant leases
//	timeline.json     rivals       when its ephemeral cluster began, and was last down
//	observed.json     autorecover  what it has seen that an automatic recovery depends on
//	recovery.json     recovery     the plan of an unfinished Recover or Restore
//	provisional.json  recovery     its generation has granted nothing yet
//	recovered.json    recovery     the automatic recovery that began its generation
//	reset.json        recovery     the next start must set the state aside, or move it back
//	crash.txt         node         the traceback of a crash of its process; otherwise empty
//	serving.json      node         its process has passed the serving probe, and was not asked to stop
//
// The guard owns guard.lock, init.lock and runs.
//
// # Guarantees
//
// A command that Propose has acknowledged survives the loss of any minority of the voters,
// kill -9 and power failure. The retries within one call of Propose never apply a command
// twice. When the call returns, the local replica includes the write.
//
// The leader confirms a keep-alive only after a leadership check that began after the
// keep-alive arrived. The holder counts the session's validity from when it sent the
// keep-alive, on a clock that keeps running while the machine is suspended. Therefore two
// instances never hold a locally valid lease on the same key at the same time, provided that
// their clock rates differ by less than five percent. Clock offsets and jumps do not matter.
//
// Replicas that can reach each other bootstrap only one cluster. The states of two clusters
// never mix, because every stream and packet carries the cluster ID. If two clusters find each
// other through Config.Join, one of them stops granting and its nodes join the other; see
// [ErrRejoin] and [Node.Rejoin].
//
// Every node reports the start and end of its runs to the leader. The leader counts and
// records any two runs of one key that certainly overlapped, regardless of the nodes' clocks.
//
// Gossip is only a hint. It never causes a lease to move or a member to be added, promoted or
// demoted.
//
// The node never exits the process, and neither its disk nor its peers can make it panic.
// Panics in raft are contained, and Run returns an error instead.
//
// # Concurrency
//
// All methods of Node are safe for concurrent use before, during and after Run. Run owns every
// goroutine of the node. When it returns, at most one remains: if runs of the application are
// still outstanding, it waits for them and then unlocks the data directory. Channels returned
// by the node are level-triggered and never block the node.
//
// # Errors
//
// A refused request returns an *fsm.Error with one of the codes of the HTTP API, whichever
// node refused it. Use errors.Is with the sentinels of package fsm. New and Run fail with the
// errors of this package: [ErrDataDirInUse], [ErrDataDirCopied], [ErrDataDirDamaged],
// [ErrDataDirNewer], [ErrOtherID], [ErrOtherCluster], [ErrDuplicateID], [ErrStorage] and
// [ErrRejoin]. Spawn fails with [ErrNoGuard] or an error of the guard.
//
// # Testing
//
// Test an application with package miwtest.
//
// # Implementation
//
// This package holds the API, starts and stops the node, and reports its readiness, status and
// metrics. Each feature is a package under node/internal, and wiring.go connects them.
// ARCHITECTURE.md, at the root of the repository, has a map.
package node
