// Package lease keeps sessions alive and expires them, which is how leases end when their
// holder is gone.
//
// Each session has two deadlines. With TTL T, margin M and stop budget S:
//
//   - The leader expires a session T after its last keep-alive arrived. lessor.takeExpired
//     makes that decision, and lessor.serve commits it as an fsm.ExpireSession command, which
//     frees the session's leases.
//   - The holder stops trusting its session earlier, by a local timer that needs no network.
//     Manager.advance signals work to stop T-M-S after the last confirmed keep-alive was sent,
//     and forces it to stop at T-M. validity.advance does the arithmetic.
//
// A keep-alive is sent before it arrives, and M covers the difference in clock rates, so the
// holder's deadline comes first. Keep-alives are not log entries: KeepAlives.handle confirms
// one only after a quorum check that began after it arrived.
//
// The leader's side is in lessor.go and the holder's in manager.go, opening.go, maintain.go and
// validity.go; keepalive.go connects them. runs.go allows one run per key in a process,
// marks.go handles drains, cordons, pins and pauses, suspendlog.go records host suspends, and
// service.go wires everything together.
package lease
