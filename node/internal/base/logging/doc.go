// Package logging adapts the logs of raft and memberlist to slog and limits the rate
// of repeated messages. It also has helpers for the node's own messages.
package logging
