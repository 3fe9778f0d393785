// Package recovery reads a stopped node's data directory or a backup, and starts a new
// generation of the cluster from it.
package recovery
