// Package recovery reads a stopped node's data directory or a backup, and starts a new
// generation of the cluster from it.
//
// # Files
//
//   - inspect.go: [Inspect], and reading a replica without raft
//   - recover.go: [Recover], and the crash-safe [Plan] that starts a generation
//   - backup.go, restore.go: the backup format, [WriteBackup] and [Restore]
//   - generation.go: cluster IDs, and how an old generation is kept out
//   - reset.go: setting a node's state aside, so that it joins again as an empty one
package recovery
