package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
	"github.com/miwnode/miwnode/transport"
)

// generationState is what a node knows about the generation of its cluster.
type generationState struct {
	provisional atomic.Bool // see Node.provisional

	mu          sync.Mutex
	formerAddrs []string // where the next checkProvisional also looks for an earlier generation
}

// checkGeneration handles a peer of another cluster. A node of an old generation stops
// permanently: with other such nodes it could grant the same leases as the new generation. A
// provisional generation stops only nodes that have no quorum.
func (n *Node) checkGeneration(peer transport.Identity) {
	switch mine := n.ident.ClusterID(); {
	case recovery.Supersedes(peer.ClusterID, mine) && (!peer.Provisional || n.noQuorum()):
		n.conflict.superseded.Do(func() {
			record := recovery.SupersededRecord{Format: datadir.Format, ClusterID: peer.ClusterID, NodeID: peer.NodeID, Addr: peer.Addr}
			if err := n.dataDir.Write(recovery.SupersededFile, record); err != nil {
				n.log.Error("cannot mark the data directory as superseded", "err", err)
			}
			n.fail(record.Err(n.dataDir.Root))
		})
	case recovery.Supersedes(mine, peer.ClusterID) && n.provisional():
		n.generation.mu.Lock()
		n.generation.formerAddrs = distinct(append(n.generation.formerAddrs, peer.Addr))
		n.generation.mu.Unlock()
	case recovery.Supersedes(mine, peer.ClusterID) && n.members.logLimiter.Allow("generation/"+peer.NodeID):
		// The peer may be the guard of a dead node, which gives up on its own.
		n.log.Warn("refused a connection from an old generation; if that node still runs, stop it, move its data directory aside and start it with an empty one", "peer", peer.NodeID, "addr", peer.Addr)
	}
}

// provisional reports whether the node's generation gives way to an earlier one with a quorum. It
// does until another node has joined it or it has granted a lease.
func (n *Node) provisional() bool {
	return n.generation.provisional.Load() && !recovery.HasGranted(n.ident.ClusterID(), n.View().LastToken())
}

// checkProvisional returns an error if the node's generation is provisional and an earlier one
// has a quorum. It runs before the node listens, because older releases stop at the first
// handshake with a later generation, and then periodically.
func (n *Node) checkProvisional(ctx context.Context) error {
	if n.generation.provisional.Load() && (n.cfg.Supersede || len(n.raft.Servers()) > 1) {
		n.generation.provisional.Store(false)
		return recovery.Confirm(n.dataDir)
	}
	// These addresses are checked only once, so that a trial with another secret does not keep
	// disturbing the running cluster.
	n.generation.mu.Lock()
	addrs := n.generation.formerAddrs
	n.generation.formerAddrs = nil
	n.generation.mu.Unlock()
	for n.provisional() {
		peer, decided, err := n.findFormerQuorum(ctx, addrs)
		switch {
		case err != nil:
			return err
		case peer.NodeID != "":
			return &datadir.Error{Dir: n.dataDir.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf(
				"holds a recovered or restored cluster, but the former cluster still runs: node %s at %s belongs to it; "+
					"to try a backup, start with another secret and --workers=false, and without --join, --singleton or --group; "+
					"to replace that cluster and lose its newer writes, stop its nodes first, or start with --supersede (node.Config.Supersede)",
				peer.NodeID, peer.Addr)}
		case decided:
			return nil
		}
		if err := syncutil.Sleep(ctx, rivalRetry); err != nil {
			return err
		}
	}
	return nil
}

// findFormerQuorum returns a node of an earlier generation that has a leader, or that cannot tell
// because it runs an older release. It looks at addrs, the join addresses and those of known peers.
// decided is false while an election may be under way.
func (n *Node) findFormerQuorum(ctx context.Context, addrs []string) (peer transport.Identity, decided bool, err error) {
	t, err := transport.NewClient(n.clientConfig())
	if err != nil {
		return peer, false, err
	}
	defer t.Close()
	addrs = distinct(slices.Concat(addrs, n.members.resolveJoin(ctx).Addrs, n.book.Addrs(n.ident.ID)))
	decided = true
	for i, p := range syncutil.Each(addrs, func(addr string) transport.Identity { p, _ := n.identify(ctx, t, addr); return p }) {
		if !recovery.Supersedes(n.ident.ClusterID(), p.ClusterID) {
			continue
		}
		s, err := n.compareWith(ctx, addrs[i], &rivals.State{})
		if err != nil && n.trans.Load() == nil || s.GetHasLeader() {
			return p, true, ctx.Err()
		}
		decided = decided && (err != nil || s.GetNoQuorum() || s.GetLost())
	}
	return peer, decided, ctx.Err()
}
