// Package client takes leases and joins groups through the HTTP API of a cluster. It is for
// programs that do not embed a node, and links only golang.org/x/sys and x/text. Such a program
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
// # Load
//
// Once a run has called [Lease.AddLoad], even with 0, its member sends one request every 10s with
// the loads of all its workloads. A request that fails is not repeated, and does not affect the work.
//
// # Failover and retries
//
// Requests go to the node that responded last. If it fails, or is silent for up to half a second,
// the client also tries the other nodes of [Config].Addrs. Sessions and leases belong to the
// cluster, so they survive the loss of a node.
//
// A call has at most four requests in flight, or one for each address if there are more. Once
// every address has been tried, or while responses are slow, the time between requests grows to
// 3s, with jitter. It shrinks again before a lease's deadline, so backoff does not shorten the
// outage that a lease survives. The client obeys a Retry-After of up to 10s, unless the deadline
// of the call or of a lease comes first. A cluster with over 500 sessions asks its clients to wait
// longer for a silent node: a millisecond for each session, and at most 3s. Their longest pause
// grows by as much.
//
// Every request is safe to repeat. A call that returns an error holds nothing: if the cluster
// granted a lease and the response was lost, the client finds the grant in a later keep-alive
// and releases it.
//
// # Notifications
//
// A session that is in a group, or has held a lease for about a second, keeps a watch, which is a
// long poll, open at a random address. When the watch reports a grant, move or revocation, the client
// sends a keep-alive at once. Only that keep-alive makes a lease valid. Without a watch, changes
// arrive with the next regular keep-alive, within 2s. That is the case:
//
//   - with [Config].DisableWatch, which MIW_WATCH=false sets in [FromEnv];
//   - with nodes that need the connection for other requests;
//   - for up to about 16s after the watch's node hangs or is cut off;
//   - for a few seconds after a late keep-alive, and up to a minute if that repeats;
//   - for the sessions of one Client beyond 64 calls of Join and four other sessions.
//
// # Proxies
//
// An address may be a proxy or a load balancer. The client retries after a slow or truncated
// response, and after a proxy's status 408, 429 or 5xx. It follows only redirects that keep the
// method, route and query, and do not leave HTTPS.
//
// The client uses HTTP/1.1, or HTTP/2 if an HTTPS proxy does not agree to HTTP/1.1 in the TLS
// handshake (ALPN). A connection carries one request at a time, so a dead one delays no other
// request. If a proxy agrees to HTTP/1.1 but does not serve it, the first request fails. The
// client and "miwnode exec" then retry with HTTP/2, but other miwnode commands exit with code 69.
//
// # Errors
//
// Errors match the variables of this package with [errors.Is]. A refusal by the cluster is an
// [*Error].
//
// # Concurrency
//
// All types are safe for concurrent use. A Client sends concurrent calls in batches, so sharing
// one among goroutines is faster than a Client for each. Batching can delay an acquire's entry
// into the queue of a held key by up to half a second.
package client
