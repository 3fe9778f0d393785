package generation

import (
	"context"
	"fmt"
	"time"

	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/transport"
)

// CheckPeer handles a peer of another cluster. A node of an old generation stops: with other
// such nodes it could grant the same leases as the new generation.
func (t *Tracker) CheckPeer(peer transport.Identity) {
	promise := t.Promise() // it ends after the cluster ID has changed
	mine := t.Ident.ClusterID()
	switch later := recovery.Supersedes(peer.ClusterID, mine); {
	case promise != nil && promise.Attempt.ClusterId == peer.ClusterID:
		t.callbacks.WakeRecovery()
	case later && peer.Provisional && !t.stopsForProvisional():
		t.mu.Lock()
		t.later, t.laterAt = peer, time.Now()
		t.mu.Unlock()
	case later:
		t.superseded.Do(func() { t.stopSuperseded(peer) })
	case recovery.Supersedes(mine, peer.ClusterID) && t.provisional():
		t.mu.Lock()
		t.formerAddrs = core.Distinct(append(t.formerAddrs, peer.Addr))
		t.mu.Unlock()
	case recovery.Supersedes(mine, peer.ClusterID) && t.Cfg.AutoRecover > 0:
		t.LogLimited("generation/"+peer.NodeID, "refused a connection from an old generation; that node must restart empty", "peer", peer.NodeID, "addr", peer.Addr)
	case recovery.Supersedes(mine, peer.ClusterID) && t.LogLimiter.Allow("generation/"+peer.NodeID):
		// The peer may be the guard of a dead node, which gives up on its own.
		t.Log.Warn("refused a connection from an old generation; if that node still runs, stop it, move its data directory aside and start it with an empty one", "peer", peer.NodeID, "addr", peer.Addr)
	}
}

// stopsForProvisional reports whether the node stops for a later generation that is still provisional.
// Such a generation gives way to an earlier one with a quorum, so it must neither stop a node that has
// a quorum nor make a node discard its state.
func (t *Tracker) stopsForProvisional() bool { return !t.Disposable() && t.NoQuorum() }

func (t *Tracker) stopSuperseded(by transport.Identity) {
	if t.Disposable() {
		t.LeaveGeneration(by.ClusterID, fmt.Sprintf("the cluster was recovered without it, and node %s at %s runs the new generation", by.NodeID, by.Addr))
		return
	}
	record := recovery.SupersededRecord{Format: datadir.Format, ClusterID: by.ClusterID, NodeID: by.NodeID, Addr: by.Addr}
	if err := t.DataDir.Write(recovery.SupersededFile, record); err != nil {
		t.Log.Error("cannot mark the data directory as superseded", "err", err)
	}
	t.Fail(record.Err(t.DataDir.Root))
}

// Later describes a later, provisional generation that was recently seen, or returns "".
func (t *Tracker) Later() string {
	mine := t.Ident.ClusterID()
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.laterAt) > 2*CheckInterval || !recovery.Supersedes(t.later.ClusterID, mine) {
		return ""
	}
	return fmt.Sprintf("node %s at %s runs a recovered cluster, which replaces this one at its first grant", t.later.NodeID, t.later.Addr)
}

// CompareWith exchanges descriptions with the node of another cluster at addr.
func (t *Tracker) CompareWith(ctx context.Context, addr string, self *nodepb.ClusterState) (*nodepb.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*discovery.Timeout)
	defer cancel()
	reply := &nodepb.CompareReply{}
	err := t.CallOtherCluster(ctx, addr, protocol.MethodCompare, &nodepb.CompareRequest{Cluster: self}, reply)
	return reply.Cluster, err
}
