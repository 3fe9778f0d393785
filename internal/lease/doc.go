// Package lease is the lease protocol. It keeps sessions alive and expires them, which is how leases
// end when their holder is gone, and it registers the work that runs under them.
//
// Each session has two deadlines. With TTL T, margin M and stop budget S:
//
//   - The leader expires a session T after its last keep-alive arrived. lessor.takeExpired
//     makes that decision, and lessor.serve commits it as an fsm.ExpireSession command, which
//     frees the session's leases.
//   - The holder stops trusting its session earlier, by a local timer that needs no network.
//     Holder.advance signals work to stop T-M-S after the last confirmed keep-alive was sent,
//     and forces it to stop at T-M. validity.advance does the arithmetic.
//
// A keep-alive is sent before it arrives, and M covers the difference in clock rates, so the
// holder's deadline comes first. Keep-alives are not log entries: KeepAlives.handle confirms
// one only after a quorum check that began after it arrived.
//
// Package coord uses three types. The node's [Holder] hands out its current [Session], and
// [Session.Begin] registers a [Run], of which a key has one at a time in a process.
//
// The leader's side is in lessor.go, and keepalive.go connects it to the holder's. marks.go handles
// drains, cordons, pins and pauses, and service.go wires everything together. The subpackages propose
// commands, verify leadership, and record overlaps and downtime.
package lease
