package node

import (
	"math"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/failpoint"
)

// raftIOTimeout bounds a raft request of ordinary size; see scaledTimeouts.
const raftIOTimeout = 2 * time.Second

// heartbeatSpace is the least time from one heartbeat to the next.
func heartbeatSpace(timeout time.Duration) time.Duration { return timeout * 2 / 5 }

// transportConfig is what a transport is built from.
type transportConfig struct {
	id      string
	stream  raft.StreamLayer
	timeout time.Duration // raft's heartbeat and election timeout
	logger  hclog.Logger
	seams   *failpoint.Hooks

	logs      raft.LogStore
	durable   func(index uint64, stopped <-chan struct{}) error // waits until an entry is on disk
	admission *datadir.Admission
	disk      *datadir.DiskMonitor
}

// openTransport returns a transport for one start of raft. Call bind and receive once raft exists.
func openTransport(c transportConfig) *peers {
	durable := c.durable
	if c.seams.Defects.AckBeforeDisk {
		durable = func(uint64, <-chan struct{}) error { return nil }
	}
	p := newPeers(c.id, raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: scaledTimeouts{c.stream}, MaxPool: raftMaxPool, Timeout: raftIOTimeout, MaxRPCsInFlight: 1, Logger: c.logger,
	}), durable)
	p.TimeoutScale = math.MaxInt            // scaledTimeouts covers snapshots too
	if !c.seams.Defects.VerifyLeaderProof { // which takes raft's own heartbeats for a proof
		p.space = heartbeatSpace(c.timeout)
	}
	p.inbox = &raftInbox{admission: c.admission, logs: c.logs, disk: c.disk, out: make(chan raft.RPC), closing: p.closing, maxWait: c.timeout / 20}
	p.calls = p.inbox.out
	if c.seams.Step != nil {
		p.calls = watchedCalls(p.calls, p.closing, c.seams.Step)
	}
	p.former = c.seams.Defects.FormerNudge
	p.fastPath = failpoint.Internal(c.seams).HeartbeatFastPath
	return p
}

// receive passes the requests of peers to r, on a goroutine of wg, until the transport is closed.
func (p *peers) receive(r *raft.Raft, wg *sync.WaitGroup) {
	p.inbox.raft = r
	if !p.fastPath {
		p.NetworkTransport.SetHeartbeatHandler(p.inbox.deliver)
	}
	wg.Go(func() { p.inbox.run(p.NetworkTransport.Consumer()) })
}

// holdLog returns logs as the log store to give to raft; see heldLog.
func (p *peers) holdLog(logs raft.LogStore) raft.LogStore { return heldLog{logs, p} }
