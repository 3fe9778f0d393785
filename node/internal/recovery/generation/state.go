// Package generation knows which cluster the data directory belongs to, and restarts the node when that ends.
package generation

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

// State is the part of a node that this package owns.
type State struct {
	*core.Core
	Discovery *discovery.Members
	Up        Callbacks

	Commitments *bootstrap.Store
	Departure   departure
	Others      generationState
	Started     time.Time
	Lost        atomic.Pointer[recovery.LostRecord]
	Preview     recovery.Preview
}

// Callbacks are the calls into components above this one.
type Callbacks struct {
	WakeRecovery func()
	RecordFloor  func(winner string) error
}

// ErrRejoin is documented in package node.
var ErrRejoin = errors.New("the node must restart to join a cluster")

const (
	// RivalInterval is the mean time between two checks of the join addresses. rivalRetry is
	// that time while a split is being resolved.
	RivalInterval = 3 * time.Second
	RivalRetry    = 500 * time.Millisecond

	// NoQuorumTimeouts is how many raft timeouts without a leader mean more than an election.
	NoQuorumTimeouts = 10
)

// Promise returns the node's open promise, or nil. Raft does not run while there is one.
func (r *State) Promise() *bootstrap.RecoveryPromise {
	return r.Commitments.Get().Recovery
}

// Standing returns the node's relation to its cluster.
func (n *State) Standing() lifecycle.Standing {
	switch {
	case n.Lost.Load() != nil:
		return lifecycle.Lost
	case n.Promise() != nil:
		return lifecycle.Promised
	case n.Ident.ClusterID() != "":
		return lifecycle.Member
	case n.Commitments.Get().ClusterID != "":
		return lifecycle.Committed
	}
	return lifecycle.Searching
}

// NoQuorum reports whether the node has known no leader for longer than an election takes.
func (n *State) NoQuorum() bool {
	return n.LeaderlessFor() > NoQuorumTimeouts*n.RaftTimeout() || n.Promise() != nil
}

// LeaderlessFor returns how long this start of the node has known no leader.
func (n *State) LeaderlessFor() time.Duration {
	return min(n.Raft.LeaderlessFor(), time.Since(n.Started))
}

// CompareWith exchanges descriptions with the node of another cluster at addr.
func (n *State) CompareWith(ctx context.Context, addr string, self *nodepb.ClusterState) (*nodepb.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*discovery.Timeout)
	defer cancel()
	reply := &nodepb.CompareReply{}
	err := n.CallOtherCluster(ctx, addr, protocol.MethodCompare, &nodepb.CompareRequest{Cluster: self}, reply)
	return reply.Cluster, err
}
