package node

import (
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
)

var (
	descGossipFailures = metric.Counter("miw_gossip_send_failures_total",
		"Gossip packets that could not be sent, streams that could not be opened, and probes that needed TCP because UDP is blocked.", "kind")
	descSnapshotFailures = metric.Counter("miw_snapshot_failures_total", "Snapshots that could not be written, or that disappeared from the disk.")
	descDroppedLogs      = metric.Counter("miw_log_dropped_total", "Log records that this process dropped because the log output was blocked, too slow or failing.")
	descRival            = metric.Gauge("miw_rival_cluster", "1 while the node knows of a rival cluster, or its cluster has lost to one.")
	descSchedulingDelay  = metric.Gauge("miw_scheduling_delay_seconds", "Longest time that goroutines of this process have repeatedly waited for a CPU in the last 5 to 10 seconds.")
	descRaftTimeout      = metric.Gauge("miw_raft_timeout_seconds", "The raft timeout in effect, which grows while this process or its peers are slow.")
	descDiskPending      = metric.Gauge("miw_disk_write_pending_seconds", "Age of the oldest unfinished write of the raft log, term or vote.")
	descDiskFree         = metric.Gauge("miw_disk_free_bytes", "Free space on the data directory's file system.")
	descDiskSize         = metric.Gauge("miw_disk_size_bytes", "Size of the data directory's file system.")
)

// collectHealth collects the condition of the node's network, processor, disk and log.
func (n *Node) collectHealth(out metric.Scrape) {
	gossip, disk := n.join.GossipFailures(), n.health.Disk()
	out.Add(descGossipFailures, float64(gossip.Packets.Load()), "packet")
	out.Add(descGossipFailures, float64(gossip.Probes.Load()), "probe")
	out.Add(descGossipFailures, float64(gossip.Streams.Load()), "stream")
	out.Add(descSnapshotFailures, float64(n.health.Snapshots().Failures.Load()))
	out.Add(descDroppedLogs, float64(asynclog.Dropped()))
	out.AddBool(descRival, n.generation.Standing() == lifecycle.Lost || n.rivals.Holding() || n.rivals.Unresolved() != nil)
	out.Add(descSchedulingDelay, n.core.Latency.SchedulingDelay().Seconds())
	out.Add(descRaftTimeout, n.core.RaftTimeout().Seconds())
	out.Add(descDiskPending, disk.Pending.Seconds())
	out.Add(descDiskFree, float64(disk.Free))
	out.Add(descDiskSize, float64(disk.Total))
}
