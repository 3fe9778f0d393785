//go:build linux

// Command bench compares miwnode with etcd and NATS on this machine. It needs Linux, and is a
// separate module so that miwnode does not depend on them. Measurements of miwnode alone, such as
// those of embedded callers, belong to the command "miwnode bench".
//
//	cd bench
//	go run .                                  # everything
//	go run . -cases http -products miwnode    # about ten seconds
//	go run . -cases fleet -sizes 60 -rounds 1
//	go run . -cases clients,clients-deploy -clients 1000 -rounds 1
//	go run . -cases busy -goroutines 10,16    # a minute for each number and round
//	go run . -cases http -rounds 1 -profile profiles
//	go run . -help                            # lists the cases
//
// # Method
//
// Each product runs as three server processes on loopback, with fsync on, without TLS and
// otherwise with its default settings. The clients are in this process. The products take
// turns, each time on a new cluster, and each figure is the median of the rounds. A ratio in
// parentheses says how many times worse a figure is than that in the first column, so one
// above 1 favors miwnode. CPU time is user and system time. That of a miwnode server includes
// its guard.
//
// # Differences between the products
//
// The cases http, http-leader and http-follower use each product's client library as it is
// meant to be used. The callers on one server share a client, and miwnode's sends their
// concurrent requests in batches. Callers with a client each gain nothing from that: see
// http-bare. etcd's concurrency.Mutex makes two requests for a pair. NATS has
// Create, and Delete with the revision, on a JetStream bucket with three replicas, file storage
// and "sync_interval: always". Its Create makes three requests for a key that was deleted, and
// its keys have no session, expiry or queue.
//
// The case http-bare makes exactly two requests for a pair: miwnode's acquire and release,
// etcd's conditional put and delete, and two conditional updates in NATS, whose caller
// remembers the key's revision.
//
// In http-renewals, a majority confirms each of miwnode's keep-alives. The sessions of both
// products share a client. etcd renews over open streams. miwnode's are sessions of package
// client: an internal hook makes each one's keep-alive loop run again as soon as it has applied
// a response.
//
// The case exec compares "miwnode exec" with ./etcdlock, which links only etcd's client. That
// program has no guard, so its command can outlive the lock.
//
// The cases leader-kill and deploy start a write every 5ms through the other two servers,
// without waiting for earlier ones, so they do not depend on a client's timeouts and resolve no
// less than 5ms. Only the leader's process is killed: its host resets the connections, and
// miwnode's guard survives. The default election timeouts differ: 500ms in miwnode, 1s in etcd
// and 4s or more in NATS.
//
// In deploy, miwnode's singleton runs in the processes that restart. etcd's contenders are
// clients that stop before their server and start after it, although an application that uses
// etcd can be deployed without restarting it.
//
// In busy, each of three application replicas holds a lease with a TTL of 10s, and has a cgroup
// limit of 0.25 CPU. miwnode's nodes and guards run within that limit. etcd's servers have none.
// A round ends at the first loss. The quota received is that of the replica that got least: well
// below 100%, the machine was too busy for a valid result. The case needs permission to create
// cgroups, as described in jepsen/README.md. Without it, a run of several cases skips this one.
// In busy-freeze, only the leases of the two surviving replicas count.
//
// In the clients cases, each client has its own connections, one session with a TTL of 10s, and
// the addresses of all three servers, with the leader last. miwnode's clients are members of one
// group and renew every 2s, and a majority confirms each renewal. etcd has no groups: each of its
// clients attaches a fixed share of as many keys to its session, watches nothing, and does not
// replace a lost session. It connects to all three servers and renews about every 3.5s, and the
// leader alone confirms that. miwnode's clients align their renewals by the wall clock, which saves
// the servers less if their clocks differ.
//
// In those cases, CPU and memory are totals of the three servers. A lease counts as
// lost if its workload stopped for any reason. A case waits at most a minute for a recovery and
// then reports the workloads that are down. It fails if two clients run a workload at once, or if
// this process runs out of file descriptors: allow five for each client.
//
// The case fleet grows one cluster of "miwnode start" processes, which share this machine's
// cores and disk. A write is one acquire or one release over HTTP. Five nodes vote once there
// are that many. With three nodes, a follower stands in for the learner.
package main
