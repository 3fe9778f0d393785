// Package guard runs commands under a separate process that stops them when their lease or
// their owner ends, and that closes a dead owner's session at once. Applications do not import
// it, because package miwnode starts a guard by itself. It is for programs that run a node without
// an App, which call [Main], and for those that run commands under leases themselves.
//
// # Overview
//
// A program that holds leases may start commands that must not outlive them. If the program is
// killed, it cannot stop its commands, and no other node may take its leases until their TTL
// expires. The guard is a second process of the same binary, in its own Unix session, that
// spawns the commands as their parent and subreaper. It holds a control socket to its owner
// (the node) and a pidfd of it. It stops the commands at their deadline. Once the node is dead
// and all commands and their descendants have exited, it closes the node's session through any
// reachable peer, so that a successor starts within milliseconds instead of after a TTL.
//
// A third process, the watchdog, starts with the first command. It blocks until the guard dies
// or misses a KillAt, and then kills the commands itself. It can only stop work earlier: it
// never closes a session or frees a lease.
//
// Importing package miwnode calls [Main]. Any other embedding program calls it at the start of
// main:
//
//	func main() {
//		guard.Main() // returns at once, except in the guard's own processes
//		…
//	}
//
// Package initialization runs again in the guard and in the watchdog, with the program's
// environment and working directory but without its arguments. It does not run for commands.
//
// Each node.Node of the program then has its own guard and keeps it up to date; the program
// only calls node.Node.Spawn, if it runs commands at all. A program without a node starts a
// guard, sets the deadlines and spawns commands itself:
//
//	g, err := guard.Start(guard.Config{Dir: "data"})
//	g.Feed(guard.Feed{StopAt: …, KillAt: …, Session: …}) // at every confirmed keep-alive
//	p, err := g.Spawn(ctx, guard.Spec{Argv: []string{"./shard", "a"}})
//	status, err := p.Wait(ctx)
//	g.Close(ctx)
//
// Without the call to Main, the binary cannot act as a guard and Start fails; [Available]
// reports this in advance. The program then cannot run commands, and the cluster detects its
// crash only when it restarts or its TTL expires.
//
// # Guarantees
//
//   - A command runs at most until the most recent KillAt. It gets SIGTERM at StopAt and
//     SIGKILL at KillAt, even if the node is partitioned, stopped (SIGSTOP), hung or dead. If
//     the guard is stopped or hung too, the watchdog kills the command 50 ms
//     after KillAt. After KillAt the command gets neither SIGTERM nor any signal that the node
//     requested in the meantime. Both times are on CLOCK_BOOTTIME. After a host suspend, or if
//     guard and watchdog were both stopped, a command runs until one of the two is scheduled
//     again.
//   - Everything that a command started is stopped with it: its process group, descendants
//     that left the group or the Unix session, and orphans, which the kernel reparents to the
//     guard. If an orphan cannot be attributed to one of several running commands (it left the
//     Unix session and cleared its environment), it is stopped with the first of them that
//     exits: too early rather than too late. [Spec] sets how long descendants may outlast a
//     command that exits before the deadlines.
//   - The guard closes a session only if the control socket is closed, a pidfd reports that
//     the node's process has exited, and the guard has no children left, including its
//     watchdog. No timeout is involved, so a stopped node is never taken for dead.
//   - A command runs only after its record is on disk, so a later call of [KillOrphans] finds it
//     even if node, guard and watchdog were killed together.
//   - If node and guard are killed together, for example by name, the kernel kills each
//     command. The watchdog immediately kills every process that is in a command's process
//     group or has the guard's mark in MIW_RUN. No restart is needed.
//   - A command's exit is reported once, after all its processes are gone. If the guard is
//     killed, the node kills its commands, reports them as killed and starts a new guard.
//
// # Limits
//
// If node, guard and watchdog are all killed together, the kernel kills each command but not
// its descendants, such as a program that a shell waits for, a background job or a daemon.
// These outlive the lease until the node restarts on the same data directory and kills them
// ([KillOrphans]). If only node and guard are killed, the same applies to a process that has
// left the command's group, cleared its environment and lost its parent, because nothing
// identifies it. Where this matters, run the service in a container or a systemd unit, which
// kills all its processes when it stops. If the kernel's boot ID is hidden, KillOrphans kills
// only processes that have the guard's mark, and their descendants.
//
// The guard does not survive its machine, container or pid namespace; the session then ends by
// TTL or at the restart. A guard without the necessary privileges cannot kill a command that
// changed its user, and reports it as left over. Guards need Linux 5.3 or newer, with /proc.
// On other systems Start returns [ErrUnsupported] and Main does nothing.
//
// # Containers
//
// A program that calls [Main] needs no init process, because it reaps orphans when it is PID
// 1. Running as PID 1 is also preferable: the kernel kills every process of a container when
// PID 1 exits, so [KillOrphans] in the restarted container can prove that the commands are dead.
// It cannot do so for an owner with another PID.
//
// # Concurrency
//
// All methods of [Guard] and [Process] are safe for concurrent use. Feed, Signal and Stop
// never block. The guard and the watchdog each run one loop on one thread.
//
// # Errors
//
// Spawn returns errors that match [ErrNotFound] or [ErrNotExecutable] if the command cannot be
// run, [ErrNotFed] if no lease allows it to run, and [ErrGuardDied] while the guard is being
// replaced. [ExitCode] and [Status.ExitCode] convert a Spawn error and a [Status] to a shell
// exit code.
//
// # Testing
//
// [RegisterCloser] registers a custom way to close sessions, which a [Session] selects by
// name.
package guard
