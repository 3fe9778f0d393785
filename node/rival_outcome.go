package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/rivals"
)

// resolve acts on what a check has learned about another cluster.
func (r *rivalMonitor) resolve(ctx context.Context, self *rivals.State, o *rivals.Other) {
	n := r.n
	_, serving := n.raft.Serving()
	switch {
	case r.lost.Load() != nil:
	case o.Precedes(self) && serving:
		// The next leader waits in awaitNoRival.
		ctx, cancel := context.WithTimeout(ctx, rivalRetry)
		defer cancel()
		r.tell(ctx, n.raft.Servers(), o.State)
		n.raft.RequestRestart("this cluster must not grant, because another one has state")
	case !o.Rival(time.Now()):
	case o.Precedes(self):
		// Only a leader that does not serve knows that nothing was granted, and decides for all.
		if winner := proto.CloneOf(o.State); n.disposable() && self.HasLeader && r.holding.Load() {
			winner.Defeated, winner.Lost = []string{self.ClusterId}, false
			r.giveUp(self, winner, o.Precedes)
		} else if n.disposable() && self.NoQuorum {
			r.giveUp(self, winner, o.Precedes)
		}
	case o.Beaten:
		r.recordWin(ctx, o)
	case serving && o.NoQuorum && o.Outranks(self) && o.LastToken > self.LastToken:
		// Neither can win, but fenced storage must accept the holders of this cluster.
		_ = r.raiseTokens(ctx, &fsm.RaiseTokens{TokenFloor: o.LastToken + tokenSlack}) // the next check repeats it
	}
}

// recordWin raises the tokens above those of the beaten rival, and records the win, which the
// next check reports to the rival.
func (r *rivalMonitor) recordWin(ctx context.Context, o *rivals.Other) {
	n := r.n
	recorded, again := n.View().Rivals()[o.ClusterId]
	if again && recorded >= o.LastToken {
		return
	}
	op := &fsm.RaiseTokens{RivalId: o.ClusterId, TokenFloor: o.LastToken + tokenSlack}
	if !o.HasLeader && !again { // its replicas may be out of date
		op.TokenFloor = max(op.TokenFloor, recovery.TokenFloor(n.clock.Wall()))
	}
	if r.raiseTokens(ctx, op) {
		n.log.Warn("won against a rival cluster; leases whose tokens are below the rival's are revoked and granted again", "rival", o.ClusterId, "token_floor", op.TokenFloor)
		_, _ = n.compareWith(ctx, o.Addr, r.describe(ctx, nil)) // the next check repeats it
	}
}

// raiseTokens reports whether it has committed op.
func (r *rivalMonitor) raiseTokens(ctx context.Context, op *fsm.RaiseTokens) bool {
	n := r.n
	if fsm.Needs(op) > n.View().Cluster().Version {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if _, leads := n.raft.Leading(); leads { // it may not be serving yet
		return n.record(ctx, op) == nil
	}
	_, err := n.Submit(ctx, op)
	return err == nil
}

// loseTo gives up this node's cluster if winner has recorded a win against it.
func (r *rivalMonitor) loseTo(self, winner *rivals.State) {
	loses := func(self *rivals.State) bool { return rivals.LosesTo(self, winner) }
	if self.ClusterId != "" && r.lost.Load() == nil && loses(self) && loses(r.withLog(self)) {
		r.giveUp(self, winner, loses)
	}
}

// withLog adds to self the state and the wins in the node's log, whether or not they are applied.
func (r *rivalMonitor) withLog(self *rivals.State) *rivals.State {
	self, view := proto.CloneOf(self), r.n.View()
	stored, _ := r.preview.Of(view, r.n.raft.Store) // a read fails if it overlaps a compaction
	stored = cmp.Or(stored, view)
	if !self.NoQuorum { // otherwise a win would stay uncommitted, and the node undecided
		view = stored
	}
	self.HasState, self.Defeated = self.HasState || rivals.HasState(stored), slices.Collect(maps.Keys(view.Rivals()))
	return self
}

// giveUp stops raft for good, so the node grants and renews nothing, and stops its work.
//
// The cluster may be committing its first state or a win of its own. giveUp therefore checks that
// it still loses once raft has stopped: if such an entry commits, a majority finds it in its log.
func (r *rivalMonitor) giveUp(self, winner *rivals.State, loses func(self *rivals.State) bool) {
	n := r.n
	record := &recovery.LostRecord{Format: datadir.Format, ClusterID: winner.ClusterId, NodeID: winner.NodeId, Addr: winner.Addr}
	servers := n.raft.Servers()
	err := n.raft.StopIf(func() bool {
		self = r.withLog(self)
		record.HadState = self.HasState
		return loses(self) && r.lost.CompareAndSwap(nil, record)
	})
	lost := r.lost.Load() == record
	if lost {
		n.sessions.Manager.StopAll()
		err = errors.Join(err, n.dataDir.Write(recovery.LostFile, record))
		n.sessions.Manager.StopAll() // a session may have opened meanwhile
		n.log.Error("this node has stopped its work", "why", r.lossReason())
	}
	if err != nil {
		n.fail(fmt.Errorf("%w: give up the cluster: %w", ErrStorage, err))
	}
	if !lost {
		return
	}
	r.mu.Lock()
	r.notify = func(ctx context.Context) { r.tell(ctx, servers, winner) }
	r.mu.Unlock()
	syncutil.Notify(r.wake)
}

// tell passes the description of another cluster on to the other members.
func (r *rivalMonitor) tell(ctx context.Context, members []raft.Server, other *rivals.State) {
	syncutil.Each(members, func(s raft.Server) error {
		addr, err := r.n.book.Resolve(string(s.ID))
		if err == nil && string(s.ID) != r.n.ident.ID {
			_, err = r.n.compareWith(ctx, addr, other)
		}
		return err // that member learns it in its own check
	})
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
	others := r.found()
	r.mu.Lock()
	self := r.self
	r.mu.Unlock()
	const joinRemedy = "if both run the same work, give all replicas the same join addresses, and otherwise remove that address from --join"
	const remedy = "start its other voters or run miwnode recover on it; to do without its state, restart its nodes with empty data directories"
	for _, o := range others {
		switch rival := o.Rival(time.Now()); {
		case o.Precedes(self) && o.NoQuorum:
			all = append(all, fmt.Sprintf("this cluster grants nothing, because node %s at %s belongs to another one that has state but no quorum; %s", o.NodeId, o.Addr, remedy))
		case o.Precedes(self) && !rival:
			all = append(all, fmt.Sprintf("this cluster grants nothing, because node %s at %s belongs to another one that has state; %s", o.NodeId, o.Addr, joinRemedy))
		case rival && o.NoQuorum && o.HasState && o.Outranks(self):
			all = append(all, fmt.Sprintf("node %s at %s belongs to the rival cluster %s, which has state and replaces this one once it has a quorum; %s", o.NodeId, o.Addr, o.ClusterId, remedy))
		case rival && self.NoQuorum && self.HasState && !o.Outranks(self):
			all = append(all, fmt.Sprintf("this cluster has state, and replaces the rival of node %s at %s once it has a quorum; %s", o.NodeId, o.Addr, remedy))
		case o.Lost:
			all = append(all, fmt.Sprintf("node %s at %s belongs to a cluster that has lost to a rival; unless it is ephemeral, run miwnode rejoin on it", o.NodeId, o.Addr))
		case rival:
			all = append(all, fmt.Sprintf("node %s at %s belongs to the rival cluster %s; the losing cluster stops once the winning one has a leader and all its members are upgraded", o.NodeId, o.Addr, o.ClusterId))
		case members < expect || r.holding.Load():
			all = append(all, fmt.Sprintf("this cluster has %d of %d expected members, and node %s at %s belongs to another one; %s", members, expect, o.NodeId, o.Addr, joinRemedy))
		}
	}
	return all
}
