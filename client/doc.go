// Package client takes leases and joins groups through the HTTP API of a cluster. It is for
// programs that do not embed a node, and links none of the node's dependencies. Such a program
// needs no other package of this module. A service that embeds a node uses package
// [github.com/miwnode/miwnode] instead.
//
// [Client.Acquire] takes the lease on a key. [Client.Join] runs a function for each workload
// that a group grants to this process. Both hold their leases in a [Session], which the client
// renews in the background and replaces when it is lost.
//
// # Guarantees
//
// The context of a [Lease] is cancelled before the cluster can grant the key to another holder.
// That needs no network: the client counts a lease's validity from when it sent the last
// keep-alive that confirmed it, on a clock that keeps running while the host is suspended
// (on Linux and macOS). With the default TTL of 10s, the context is cancelled 8s after that
// keep-alive, and the work has one more second to stop. A new lease starts with the validity that
// its session had before Acquire asked for the key.
//
// The client cannot stop work that ignores its context, and a process that was paused runs for
// a moment before it notices. Pass [Lease.Token] with every write, and have the receiving
// system reject smaller tokens.
//
// A lease is renewed even if its work hangs. To detect that, call [Lease.Heartbeat] and set
// [WithStallTimeout] or [Member].StallTimeout.
//
// Within one Client, a key has at most one Lease that has not been released, even if that lease
// was lost or revoked. With a [Limit], that applies to each slot.
//
// [Lease.Checkpoint] stores a value for the key's later holders, who read it with
// [Lease.LastCheckpoint]. The cluster refuses the write of a former holder.
//
// # Failover and retries
//
// Requests go to the node that responded last. If it fails, or is slow to respond, the client
// also tries the other nodes of [Config].Addrs. Sessions and leases belong to the cluster, so
// they survive the loss of a node.
//
// Every request is safe to repeat. A call that returns an error holds nothing: if the cluster
// granted a lease and the response was lost, the client finds the grant in a later keep-alive
// and releases it.
//
// # Errors
//
// Errors match the variables of this package with [errors.Is]. A refusal by the cluster is an
// [*Error].
//
// # Concurrency
//
// All types are safe for concurrent use.
package client
