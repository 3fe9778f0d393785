// Package asynclog isolates a process from its log destination and from the
// slog.Handler that a user supplies.
//
// A component passes its configured logger to [Wrap] and calls [Flush] when it
// stops. Records wait in a bounded queue, and a goroutine that exists only while
// the queue is not empty passes them to the handler in order. A record is dropped
// if the queue is full or if the handler fails or panics. [Dropped] counts these
// records, and a warning reports their number once the handler works again.
//
// Queues share only counters, so each synctest bubble can have its own.
package asynclog
