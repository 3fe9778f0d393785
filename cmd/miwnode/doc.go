// Command miwnode runs a node next to programs written in any language, runs commands
// under a lease, and operates a cluster. docs/cli.md describes every command.
//
// # Layout
//
// root.go builds the command tree and defines the global flags. The commands are in the packages
// below internal. Most are API clients that reach a node through the Unix socket in its data
// directory, or through --addr:
//
//   - query: status, leases, why and the other queries
//   - operate: drain, move, leave and the other changes to a running cluster
//   - worker, checkpoint: the commands of those names
//   - execcmd: exec
//   - recovery: backup, restore, recover and inspect
//   - setup: keygen and cert
//   - server, demo, bench: start, demo and bench, which run nodes
//
// lookup resolves their arguments, describe formats what several of them show, and uiserver serves
// the dashboard for ui and demo. The module's internal/cli holds calls, tables and exit codes.
//
// # Guarantees
//
// The guard stops a process of exec, --singleton or --group before its lease can pass on, within the
// limits of docs/guarantees.md. Its deadlines count from when the last confirmed keep-alive was sent.
// Every request is limited by --timeout, and a missing quorum is reported within two
// seconds of that timeout. A user error is one line on standard error that states the
// problem, its cause and the remedy.
//
// # Exit codes
//
// The exit code is 0 for success, 1 for failure, 2 for invalid usage, 69 if the node is
// unreachable or has no quorum, and 75 if the lease was lost. exec returns the code of its
// command, 124 if its wait timed out, 126 or 127 if the command cannot be run or found,
// and 128+n if signal n ended it.
//
// # Testing
//
// The test binary runs itself as miwnode, so the tests exercise the same code as users.
package main
