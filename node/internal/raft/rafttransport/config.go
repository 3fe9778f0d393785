package rafttransport

import (
	"math"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// raftIOTimeout bounds a raft request of ordinary size; see scaledTimeouts.
const raftIOTimeout = 2 * time.Second

// HeartbeatInterval returns the minimum time between two heartbeats to a peer. They are sent at
// its multiples on the wall clock.
func HeartbeatInterval(timeout time.Duration) time.Duration { return timeout * 2 / 5 }

// Config holds the dependencies and settings of a Transport.
type Config struct {
	ID      string
	Stream  raft.StreamLayer
	Timeout time.Duration // raft's heartbeat and election timeout
	Latency *latency.Meter
	Logger  hclog.Logger
	Hooks   *failpoint.Hooks

	Logs      raft.LogStore
	Durable   func(index uint64, stopped <-chan struct{}) error // waits until an entry is on disk
	Admission *datadir.Admission
	Disk      *datadir.DiskMonitor
}

// Open returns a transport for one raft instance. Call Bind and Receive once that instance
// exists.
func Open(c Config) *Transport {
	dialer := &memberDialer{StreamLayer: c.Stream}
	t := New(c.ID, raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: scaledTimeouts{dialer, c.Latency}, MaxPool: raftMaxPool, Timeout: raftIOTimeout, MaxRPCsInFlight: 1, Logger: c.Logger,
	}), c.Durable)
	t.logs, t.timeout, t.latency, t.dialer = c.Logs, c.Timeout, c.Latency, dialer
	t.TimeoutScale = math.MaxInt // scaledTimeouts covers snapshots too
	t.heartbeatGap = HeartbeatInterval(c.Timeout)
	t.inbox = &inbox{admission: c.Admission, logs: c.Logs, disk: c.Disk, out: make(chan raft.RPC), closing: t.closing, maxWait: c.Timeout / 20}
	t.inbox.latency, t.inbox.ties, t.inbox.heartbeats.interval = c.Latency, &t.ties, learnerHeartbeatInterval(c.Timeout)
	t.calls = t.inbox.out
	if c.Hooks.Step != nil {
		t.calls = withResponseFailpoints(t.calls, t.closing, c.Hooks.Step)
	}
	return t
}

// Receive passes the requests of peers to r until the transport is closed. It starts a
// goroutine in wg.
func (t *Transport) Receive(r *raft.Raft, wg *sync.WaitGroup) {
	t.inbox.raft = r
	t.NetworkTransport.SetHeartbeatHandler(t.inbox.deliver)
	wg.Go(func() { t.inbox.run(t.NetworkTransport.Consumer()) })
}

// HoldLog wraps logs for use by raft, so that compaction keeps the entries that a peer needs
// after a snapshot. See [Transport.InstallSnapshot].
func (t *Transport) HoldLog(logs raft.LogStore) raft.LogStore { return heldLog{logs, t} }
