// Package protocol defines what the lease protocol needs from raft and from peers,
// and holds the configuration and errors that its packages share.
package protocol
