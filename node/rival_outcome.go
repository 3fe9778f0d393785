package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
)

// recordWin raises the tokens above those of the beaten rival, and records the win, which the
// next check reports to the rival.
func (r *rivalMonitor) recordWin(ctx context.Context, o *rivals.Other) {
	n := r.n
	recorded, again := n.View().Rivals()[o.ClusterId]
	op := &fsm.RaiseTokens{RivalId: o.ClusterId, TokenFloor: o.LastToken + tokenSlack}
	if again && recorded >= o.LastToken || fsm.Needs(op) > n.View().Cluster().Version {
		return
	}
	if !o.HasLeader && !again { // its replicas may be out of date
		op.TokenFloor = max(op.TokenFloor, recovery.TokenFloor(n.clock.Wall()))
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	var err error
	if _, leads := n.raft.Leading(); leads { // it may not be serving yet
		err = n.record(ctx, op)
	} else {
		_, err = n.Submit(ctx, op)
	}
	if err == nil {
		n.log.Warn("won against a rival cluster; leases whose tokens are below the rival's are revoked and granted again", "rival", o.ClusterId, "token_floor", op.TokenFloor)
		_, _ = n.compareWith(ctx, o.Addr, r.describe(ctx, nil)) // the next check repeats it
	}
}

// loseTo gives up this node's cluster if winner has recorded a win against it. The node stops
// raft, so it grants and renews nothing, and stops its work.
func (r *rivalMonitor) loseTo(self, winner *rivals.State) {
	n := r.n
	record := &recovery.LostRecord{Format: datadir.Format, ClusterID: winner.ClusterId, NodeID: winner.NodeId, Addr: winner.Addr}
	if self.ClusterId == "" || !rivals.LosesTo(self, winner) || !r.lost.CompareAndSwap(nil, record) {
		return
	}
	servers := n.raft.Servers()
	n.sessions.Manager.StopAll()
	err := errors.Join(n.raft.Stop(), n.dataDir.Write(recovery.LostFile, record))
	n.sessions.Manager.StopAll() // a session may have opened meanwhile
	n.log.Error("this node has stopped its work", "why", r.lossReason())
	if err != nil {
		n.fail(fmt.Errorf("%w: give up the cluster: %w", ErrStorage, err))
	}
	r.mu.Lock()
	r.notify = func(ctx context.Context) {
		each(servers, func(s raft.Server) error {
			addr, err := n.book.Resolve(string(s.ID))
			if err == nil && string(s.ID) != n.ident.ID {
				_, err = n.compareWith(ctx, addr, winner)
			}
			return err // that member learns it from the winner
		})
	}
	r.mu.Unlock()
	syncutil.Notify(r.wake)
}

// afterLoss tells the other members once, and restarts a node that is to rejoin as soon as the
// winner no longer needs to wait for this node's work or its clients.
func (r *rivalMonitor) afterLoss(ctx context.Context) {
	r.mu.Lock()
	notify := r.notify
	r.notify = nil
	r.mu.Unlock()
	if notify != nil {
		notify(ctx)
	}
	if (r.n.disposable() || r.rejoin.Load()) && !r.n.mayHaveHolders() {
		_ = r.n.restartEmpty(r.lossReason()) // the node stops either way
	}
}

// lossReason explains why the node has given up its cluster, or returns "".
func (r *rivalMonitor) lossReason() string {
	lost := r.lost.Load()
	if lost == nil {
		return ""
	}
	why := fmt.Sprintf("the replicas had formed two clusters, and this one has lost to cluster %s of node %s at %s", lost.ClusterID, lost.NodeID, lost.Addr)
	if r.n.disposable() {
		return why
	}
	return why + "; run miwnode rejoin on this node, which sets its data aside and joins that cluster"
}

// warnings reports the other clusters that concern this one. A cluster that has its expected
// size does not report a stranger at a reused address.
func (r *rivalMonitor) warnings() (all []string) {
	if why := r.lossReason(); why != "" {
		return []string{why}
	}
	members, expect := len(r.n.raft.Servers()), r.n.cfg.BootstrapExpect
	for _, o := range r.found() {
		switch {
		case o.Lost:
			all = append(all, fmt.Sprintf("node %s at %s belongs to a cluster that has lost to a rival; unless it is ephemeral, run miwnode rejoin on it", o.NodeId, o.Addr))
		case o.Rival(time.Now()):
			all = append(all, fmt.Sprintf("node %s at %s belongs to the rival cluster %s; the losing cluster stops once the winning one has a leader and all its members are upgraded", o.NodeId, o.Addr, o.ClusterId))
		case members < expect || r.holding.Load():
			all = append(all, fmt.Sprintf("this cluster has %d of %d expected members, and node %s at %s belongs to another one; "+
				"if both run the same work, give all replicas the same join addresses, and otherwise remove that address from --join", members, expect, o.NodeId, o.Addr))
		}
	}
	return all
}
