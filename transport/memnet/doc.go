// Package memnet is an in-memory network for tests, with TCP-like streams, packets and fault
// injection. It is designed for testing/synctest bubbles, and is the network of the test kits.
// Applications use it through package miwtest.
//
// # Overview
//
// [New] creates a network. [Net.Host] returns a host, which implements transport.Network for
// one node. Faults are injected by host name with [Net.Cut], [Net.CutOneWay], [Net.Isolate],
// [Net.SetDelay], [Net.SetLoss], [Net.Pause] and [Net.Crash], and removed with their
// counterparts.
//
// # Guarantees
//
// Stream bytes arrive in order, each segment after the delay of its link. Loss delays a
// segment by retransmission timeouts but never drops it. Data in flight on a cut link arrives
// at the first retransmission after the link heals. A connection times out when its data is
// unacknowledged for Options.UserTimeout or, if it is idle, when its link has been cut for
// Options.KeepAlive. During a one-way cut, the open direction carries data until the sender's
// first retransmission timeout and then stalls for lack of acknowledgements. An end that has
// timed out resets its peer as soon as the path is open. Buffers are bounded, so writers
// block. Deadlines, half-close and close behave as in package net and return the same errors.
//
// Packets are delayed and may therefore be reordered. A packet is dropped by SetLoss, if its
// link is cut when it is sent, if the queue is full, or if no socket is bound to its
// destination.
//
// A paused host does not send, receive or accept, and loses only the packets that overflow its
// queues. A crashed host resets its connections, and its listeners and sockets fail. Its next
// incarnation may listen on the same address or, after SetAddr, on another.
//
// Jitter and loss are drawn per link from the seed passed to New. The runtime schedules
// goroutines, so two runs with the same seed are similar but not identical.
//
// # Concurrency
//
// All methods are safe for concurrent use. Nothing runs in the background: readers check the
// clock, and a timer exists only while an operation waits for a known time. An idle connection
// needs neither a timer nor a goroutine. A network created in a bubble must be used only in
// that bubble.
//
// Time stops in a bubble when its test returns. A goroutine that is still waiting for a timer,
// such as memberlist's last probe after Shutdown, is then reported as a deadlock. Sleep
// briefly before returning.
//
// # Errors
//
// Errors are those of package net: io.EOF, or a *net.OpError that wraps net.ErrClosed,
// os.ErrDeadlineExceeded or an errno such as ECONNRESET, ECONNREFUSED or ETIMEDOUT.
//
// # Testing
//
// The package's tests specify the behavior of streams, dials and packets under each fault, to
// the millisecond. The tests of package transport run real raft and memberlist over it.
package memnet
