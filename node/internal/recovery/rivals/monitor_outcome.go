package rivals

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
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
)

// tokenSlack exceeds the tokens that a rival grants between its response and its stop.
const tokenSlack = 100_000

// resolve acts on what a check has learned about another cluster.
func (m *Monitor) resolve(ctx context.Context, self *State, o *Other) {
	_, serving := m.Raft.Serving()
	switch {
	case m.generation.Lost() != nil:
	case o.Precedes(self) && serving:
		// The next leader waits in AwaitNoRival.
		ctx, cancel := context.WithTimeout(ctx, generation.RetryInterval)
		defer cancel()
		m.tell(ctx, m.Raft.Servers(), o.State)
		m.Raft.RequestRestart("this cluster must not grant, because another one has state")
	case !o.Rival(time.Now()):
	case o.Precedes(self):
		// Only a leader that does not serve knows that nothing was granted, and decides for all.
		if winner := proto.CloneOf(o.State); m.generation.Disposable() && self.HasLeader && m.holding.Load() {
			winner.Defeated, winner.Lost = []string{self.ClusterId}, false
			m.giveUp(self, winner, o.Precedes)
		} else if m.generation.Disposable() && self.NoQuorum {
			m.giveUp(self, winner, o.Precedes)
		}
	case o.Beaten:
		m.recordWin(ctx, o)
	case serving && o.aheadWithoutQuorum(self) && o.LastToken > self.LastToken:
		// Neither cluster can win, so this one keeps working. Its tokens must exceed the rival's,
		// or fenced storage would reject its holders.
		_ = m.raiseTokens(ctx, &fsm.RaiseTokens{TokenFloor: o.LastToken + tokenSlack}) // the next check repeats it
	}
}

// recordWin raises the tokens above those of the beaten rival, and records the win, which the
// next check reports to the rival.
func (m *Monitor) recordWin(ctx context.Context, o *Other) {
	recorded, again := m.View().Rivals()[o.ClusterId]
	if again && recorded >= o.LastToken {
		return
	}
	op := &fsm.RaiseTokens{RivalId: o.ClusterId, TokenFloor: o.LastToken + tokenSlack}
	if !o.HasLeader && !again { // its replicas may be out of date
		op.TokenFloor = max(op.TokenFloor, recovery.TokenFloor(m.Clock.Wall()))
	}
	if m.raiseTokens(ctx, op) {
		m.Log.Warn("won against a rival cluster; leases whose tokens are below the rival's are revoked and granted again", "rival", o.ClusterId, "token_floor", op.TokenFloor)
		_, _ = m.generation.CompareWith(ctx, o.Addr, m.Describe(ctx, nil)) // the next check repeats it
	}
}

// raiseTokens reports whether it has committed op.
func (m *Monitor) raiseTokens(ctx context.Context, op *fsm.RaiseTokens) bool {
	if fsm.Needs(op) > m.View().Cluster().Version { // a new leader has yet to raise the version
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, core.JoinTimeout)
	defer cancel()
	if _, leads := m.Raft.Leading(); leads { // it may not be serving yet
		return m.Record(ctx, op) == nil
	}
	_, err := m.callbacks.Submit(ctx, op)
	return err == nil
}

// LoseTo gives up this node's cluster if winner has recorded a win against it.
func (m *Monitor) LoseTo(self, winner *State) {
	if self.ClusterId == "" || m.generation.Lost() != nil {
		return // there is no cluster to give up
	}
	// The node must also lose with its whole log, which may hold state or a win that is not applied yet.
	loses := func(self *State) bool { return LosesTo(self, winner) }
	if loses(self) && loses(m.WithLog(self)) {
		m.giveUp(self, winner, loses)
	}
}

// WithLog adds to self the state and the wins in the node's log, whether or not they are applied.
func (m *Monitor) WithLog(self *State) *State {
	self, view := proto.CloneOf(self), m.View()
	stored, _ := m.generation.Preview(view) // a read fails if it overlaps a compaction
	stored = cmp.Or(stored, view)
	if !self.NoQuorum { // otherwise a win would stay uncommitted, and the node undecided
		view = stored
	}
	self.HasState, self.Defeated = self.HasState || HasState(stored), slices.Collect(maps.Keys(view.Rivals()))
	return self
}

// giveUp stops raft for good, so the node grants and renews nothing, and stops its work.
//
// The cluster may be committing its first state or a win of its own. giveUp therefore checks that
// it still loses once raft has stopped: if such an entry commits, a majority finds it in its log.
func (m *Monitor) giveUp(self, winner *State, loses func(self *State) bool) {
	record := &recovery.LostRecord{Format: datadir.Format, ClusterID: winner.ClusterId, NodeID: winner.NodeId, Addr: winner.Addr}
	servers := m.Raft.Servers()
	err := m.Raft.StopIf(func() bool {
		self = m.WithLog(self)
		record.HadState = self.HasState
		return loses(self) && m.generation.MarkLost(record)
	})
	lost := m.generation.Lost() == record
	if lost {
		m.Sessions.Holder.StopAll()
		err = errors.Join(err, m.DataDir.Write(recovery.LostFile, record))
		m.Sessions.Holder.StopAll() // a session may have opened meanwhile
		m.Log.Error("this node has stopped its work", "why", m.LossReason())
	}
	if err != nil {
		m.Fail(fmt.Errorf("%w: give up the cluster: %w", datadir.ErrStorage, err))
	}
	if !lost {
		return
	}
	m.mu.Lock()
	m.notify = func(ctx context.Context) { m.tell(ctx, servers, winner) }
	m.mu.Unlock()
	syncutil.Notify(m.wake)
}

// tell passes the description of another cluster on to the other members.
func (m *Monitor) tell(ctx context.Context, members []raft.Server, other *State) {
	syncutil.Each(members, func(s raft.Server) error {
		addr, err := m.Book.Resolve(string(s.ID))
		if err == nil && string(s.ID) != m.Ident.ID {
			_, err = m.generation.CompareWith(ctx, addr, other)
		}
		return err // that member learns it in its own check
	})
}

// afterLoss tells the other members once, and restarts a node that is to rejoin as soon as the
// winner no longer needs to wait for this node's work or its clients.
func (m *Monitor) afterLoss(ctx context.Context) {
	m.mu.Lock()
	notify := m.notify
	m.notify = nil
	m.mu.Unlock()
	if notify != nil {
		notify(ctx)
	}
	if (m.generation.Disposable() || m.rejoinAsked.Load()) && !m.generation.MayHaveHolders() {
		_ = m.generation.RestartEmpty(m.LossReason()) // the node stops either way
	}
}

// LossReason explains why the node has given up its cluster, or returns "".
func (m *Monitor) LossReason() string {
	lost := m.generation.Lost()
	if lost == nil {
		return ""
	}
	why := fmt.Sprintf("the replicas had formed two clusters, and this one has lost to cluster %s of node %s at %s", lost.ClusterID, lost.NodeID, lost.Addr)
	if m.generation.Disposable() {
		return why
	}
	return why + "; run miwnode rejoin on this node, which sets its data aside and joins that cluster"
}

// Warnings reports the other clusters that concern this one. A cluster that has its expected
// size does not report a stranger at a reused address.
func (m *Monitor) Warnings() (all []string) {
	if why := m.LossReason(); why != "" {
		return []string{why}
	}
	members, expect := len(m.Raft.Servers()), m.Cfg.BootstrapExpect
	others := m.found()
	m.mu.Lock()
	self := m.self
	m.mu.Unlock()
	const joinRemedy = "if both run the same work, give all replicas the same join addresses, and otherwise remove that address from --join"
	const remedy = "start its other voters or run miwnode recover on it; to do without its state, restart its nodes with empty data directories"
	for _, o := range others {
		otherNeedsQuorum := o.HasState && o.aheadWithoutQuorum(self)
		selfNeedsQuorum := self.HasState && self.NoQuorum && !o.Outranks(self)
		switch rival := o.Rival(time.Now()); {
		case o.Precedes(self) && o.NoQuorum:
			all = append(all, fmt.Sprintf("this cluster grants nothing, because node %s at %s belongs to another one that has state but no quorum; %s", o.NodeId, o.Addr, remedy))
		case o.Precedes(self) && !rival:
			all = append(all, fmt.Sprintf("this cluster grants nothing, because node %s at %s belongs to another one that has state; %s", o.NodeId, o.Addr, joinRemedy))
		case rival && otherNeedsQuorum:
			all = append(all, fmt.Sprintf("node %s at %s belongs to the rival cluster %s, which has state and replaces this one once it has a quorum; %s", o.NodeId, o.Addr, o.ClusterId, remedy))
		case rival && selfNeedsQuorum:
			all = append(all, fmt.Sprintf("this cluster has state, and replaces the rival of node %s at %s once it has a quorum; %s", o.NodeId, o.Addr, remedy))
		case o.Lost:
			all = append(all, fmt.Sprintf("node %s at %s belongs to a cluster that has lost to a rival; unless it is ephemeral, run miwnode rejoin on it", o.NodeId, o.Addr))
		case rival:
			all = append(all, fmt.Sprintf("node %s at %s belongs to the rival cluster %s; the losing cluster stops once the winning one has a leader and all its members are upgraded", o.NodeId, o.Addr, o.ClusterId))
		case members < expect || m.holding.Load():
			all = append(all, fmt.Sprintf("this cluster has %d of %d expected members, and node %s at %s belongs to another one; %s", members, expect, o.NodeId, o.Addr, joinRemedy))
		}
	}
	return all
}

// Rejoin restarts a node whose cluster has lost as an empty one, once no work runs under its leases.
func (m *Monitor) Rejoin() error {
	switch {
	case m.generation.Standing() != lifecycle.Lost:
		return fsm.Errorf(fsm.CodeWrongState, "the cluster of node %s has not lost to a rival, so the node keeps its data: miwnode status shows its state", m.Ident.ID)
	case len(m.Cfg.Join) == 0:
		return fsm.Errorf(fsm.CodeWrongState, "node %s has no join addresses, and would bootstrap another cluster: restart it with --join first", m.Ident.ID)
	}
	if !m.generation.MayHaveHolders() {
		return m.generation.RestartEmpty("an operator has asked for it")
	}
	m.rejoinAsked.Store(true) // a starting winner waits for those holders only while this node reports them
	return nil
}
