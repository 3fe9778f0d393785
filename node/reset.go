package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

// Rejoin makes a node whose cluster has lost to a rival join the winner. Run returns ErrRejoin
// once the node's work has stopped and the leases of its clients have ended. The next start on the
// data directory moves the node's state to a subdirectory.
//
// Rejoin fails with fsm.ErrWrongState on any other node, and on one without Config.Join.
func (n *Node) Rejoin() error {
	switch {
	case n.rivals.lost.Load() == nil:
		return fsm.Errorf(fsm.CodeWrongState, "the cluster of node %s has not lost to a rival, so the node keeps its data: miwnode status shows its state", n.ident.ID)
	case len(n.cfg.Join) == 0:
		return fsm.Errorf(fsm.CodeWrongState, "node %s has no join addresses, and would bootstrap another cluster: restart it with --join first", n.ident.ID)
	}
	if !n.mayHaveHolders() {
		return n.restartEmpty("an operator has asked for it")
	}
	n.rivals.rejoin.Store(true) // a starting winner waits for those holders only while this node reports them
	return nil
}

// disposable reports whether the node may discard its state by itself. Without join addresses it
// would bootstrap a cluster of its own afterwards.
func (n *Node) disposable() bool { return n.cfg.Ephemeral && len(n.cfg.Join) > 0 }

// restartEmpty stops the node with ErrRejoin.
func (n *Node) restartEmpty(why string) error {
	if err := recovery.MarkReset(n.dataDir, n.cfg.Ephemeral); err != nil {
		err = fmt.Errorf("%w: %w", ErrStorage, err)
		n.fail(err)
		return err
	}
	n.fail(fmt.Errorf("%w: %s", ErrRejoin, why))
	return nil
}

// resetIfOrphaned restarts an ephemeral learner whose voters are all gone. It could never get a
// leader again, and would keep new replicas from bootstrapping. It has no vote, so the cluster
// loses nothing if the voters are only hidden.
func (n *Node) resetIfOrphaned(ctx context.Context) {
	orphaned := func() bool {
		return n.disposable() && n.noQuorum() && !consensus.IsVoter(n.raft.Servers(), n.ident.ID) && !n.mayHaveHolders()
	}
	if !orphaned() {
		return
	}
	p := n.members.pollAll(ctx)
	voter := func(peer *nodepb.Peer) bool { return peer.ClusterId == n.ident.ClusterID() && !peer.NonVoter }
	if p.complete() && !slices.ContainsFunc(p.peers, voter) && orphaned() && ctx.Err() == nil {
		_ = n.restartEmpty("no voter of its cluster is left at the join addresses") // the node stops either way
	}
}

// mayHaveHolders reports whether work may be running under this cluster's leases, on this node
// or in a client.
func (n *Node) mayHaveHolders() bool {
	n.life.mu.Lock()
	ready, until := n.life.unready == nil, n.life.readyUntil
	n.life.mu.Unlock()
	if _, serving := n.raft.Serving(); serving || ready || len(n.Runs()) > 0 {
		return true
	}
	for s := range n.View().Sessions() {
		if s.Client && s.LeaseCount() > 0 && time.Since(until) < s.TTL {
			return true
		}
	}
	return false
}

const (
	// leftFile records that Leave has stopped the node.
	leftFile = "left.json"
	// leftMemory is longer than a supervisor takes to restart a node.
	leftMemory = 10 * time.Minute
)

// leftRecord is the content of leftFile.
type leftRecord struct {
	Format    int       `json:"format"`
	ClusterID string    `json:"cluster_id"`
	At        time.Time `json:"at"`
}

// readLeft notes whether the node has been restarted after Leave.
func (n *Node) readLeft() error {
	var left leftRecord
	found, err := n.dataDir.Read(leftFile, &left)
	if found && n.clock.Wall().Sub(left.At) < leftMemory {
		n.life.leftCluster = left.ClusterID
	}
	return err
}

// hasLeft reports whether the node has been restarted after it left this cluster. It then does
// not vote, and is removed again when it stops.
func (n *Node) hasLeft() bool {
	return n.life.leftCluster != "" && n.life.leftCluster == n.ident.ClusterID()
}

// forgetLeft lets the next start vote again.
func (n *Node) forgetLeft() {
	if err := os.Remove(n.dataDir.Path(leftFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		n.log.Warn("cannot remove "+leftFile, "err", err)
	}
}

// NoteRemoteClient tells the node that a client that may outlive it has opened a session. An
// ephemeral node then warns unless Config.BootstrapGrantDelay covers the session's TTL.
func (n *Node) NoteRemoteClient(ttl time.Duration) {
	if !n.cfg.Ephemeral || ttl <= n.cfg.BootstrapGrantDelay {
		return
	}
	n.life.mu.Lock()
	longer := ttl > n.life.clientTTL
	n.life.clientTTL = max(n.life.clientTTL, ttl)
	n.life.mu.Unlock()
	if longer {
		n.log.Warn(grantDelayWarning(ttl))
	}
}

func grantDelayWarning(ttl time.Duration) string {
	return fmt.Sprintf("remote clients use this ephemeral cluster; if it is lost without a graceful stop, the next one grants leases "+
		"that they still hold: set --bootstrap-grant-delay (node.Config.BootstrapGrantDelay) to their TTL, %v", ttl)
}

// lifecycleWarnings reports what an operator must do before the node's next stop.
func (n *Node) lifecycleWarnings() (all []string) {
	if n.hasLeft() {
		all = append(all, "this node was restarted after miwnode leave, and does not vote: stop it to complete the removal, or restart it to make it a full member again")
	}
	n.life.mu.Lock()
	defer n.life.mu.Unlock()
	if n.life.clientTTL > 0 {
		all = append(all, grantDelayWarning(n.life.clientTTL))
	}
	return all
}
