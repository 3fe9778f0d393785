// Command miwnode runs a node next to programs written in any language, runs commands
// under a lease, and operates a cluster. docs/cli.md describes every command.
//
// # Layout
//
// app.go builds the command tree and defines the global flags, and most commands have a
// file of their own. They are API clients that reach a node through the Unix socket in its
// data directory, or through --addr. exec (exec.go, execwait.go) combines package client
// with a guard process of its own. The commands that run nodes are separate packages:
//
//   - internal/server: start
//   - internal/demo: demo
//   - internal/bench: bench
//
// internal/cli holds what they share with this package, and internal/uiserver serves the
// dashboard for ui and demo.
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
