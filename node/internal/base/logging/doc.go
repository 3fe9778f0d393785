// Package logging adapts the logs of raft and memberlist to slog and limits the rate
// of repeated messages.
package logging
