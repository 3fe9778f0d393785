package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
)

// A recovery is safe only if every lost member would run awaitCurrent. This file tracks which members
// have Config.AutoRecover ("the setting") while it is being turned on or off.

// recoverable reports whether a node of this cluster may have the setting.
func (r *autoRecovery) recoverable() bool {
	return r.observed.Get().Recoverable && !testhook.Of(r.n.cfg.hooks).NoSurveys
}

// saveSetting records the setting of this start.
func (r *autoRecovery) saveSetting() error {
	return r.observed.Update(func(o *autorecover.Observed) {
		on, upgradeBoot := r.n.cfg.AutoRecover > 0, r.n.ident.Record.UpgradeBoot
		if !on || o.UpgradeBoot != upgradeBoot { // only a node with the setting keeps it up to date
			o.Coverage = autorecover.Coverage{}
		}
		if on {
			o.Recoverable, o.UpgradeBoot = true, upgradeBoot
		}
	})
}

// inherit records whether some or all members of the cluster have the setting. An error stops the node.
func (r *autoRecovery) inherit(some, all bool) error {
	defer syncutil.Notify(r.wake)
	err := r.observed.Update(func(o *autorecover.Observed) {
		o.Recoverable, o.Coverage.Known = o.Recoverable || some, all && r.n.cfg.AutoRecover > 0
	})
	if err != nil {
		r.n.fail(fmt.Errorf("%w: %w", ErrStorage, err))
	}
	return err
}

// inheritFromSet is inherit for a member of a bootstrap set.
func (r *autoRecovery) inheritFromSet(set []*nodepb.Peer) error {
	lacks := func(p *nodepb.Peer) bool { return !p.AutoRecover }
	return r.inherit(slices.ContainsFunc(set, (*nodepb.Peer).GetAutoRecover), !slices.ContainsFunc(set, lacks))
}

// observeSettings updates the coverage. A node without the setting checks whether any other still has it.
// After a failure, the next call tries again.
func (r *autoRecovery) observeSettings(ctx context.Context) {
	served := r.continuous() && r.n.raft.Leader() != ""
	if r.n.cfg.AutoRecover > 0 {
		var committed []string
		if served && !r.coverage().Full() {
			committed = r.committedMembers(ctx)
		}
		_ = r.observed.Update(func(o *autorecover.Observed) { o.Coverage = o.Coverage.Update(r.reportedSettings(), committed) })
	} else if served {
		if s, err := r.survey(ctx, false); err == nil && s.TurnedOff(r.members()) {
			_ = r.observed.Update(func(o *autorecover.Observed) { o.Recoverable = false })
		}
	}
}

// observePeer records a peer whose setting differs, if it is a member or is about to join. Gossip is too
// slow for this: the peer may vote before gossip reports it.
func (r *autoRecovery) observePeer(p *nodepb.Peer) {
	n, on, old := r.n, r.n.cfg.AutoRecover > 0, r.observed.Get()
	switch {
	case p.AutoRecover == on:
	case p.ClusterId == "" && n.raft.Leader() == "", p.ClusterId != "" && p.ClusterId != n.ident.ClusterID():
	case on && !slices.Contains(old.Coverage.Lacking, p.NodeId):
		_ = r.observed.Update(func(o *autorecover.Observed) { // observeSettings tries again
			o.Coverage = o.Coverage.Update(map[string]bool{p.NodeId: false}, nil)
		})
	case !on && !old.Recoverable && r.continuous():
		_ = r.inherit(true, false) // an error stops the node
	}
}

// coverage adds the latest gossip to the stored coverage.
func (r *autoRecovery) coverage() autorecover.Coverage {
	return r.observed.Get().Coverage.Update(r.reportedSettings(), nil)
}

// reportedSettings returns whether each node has the setting. It includes the live nodes that are not yet
// in this node's configuration.
func (r *autoRecovery) reportedSettings() map[string]bool {
	n, servers, has := r.n, r.n.raft.Servers(), map[string]bool{}
	for id, m := range n.members.gossiped() {
		if latest, _ := n.book.Lookup(id); m.Meta.Boot >= latest.Boot && (m.State == "alive" || protocol.IsMember(servers, id)) {
			has[id] = m.Meta.AutoRecover
		}
	}
	has[n.ident.ID] = n.cfg.AutoRecover > 0
	return has
}

// committedMembers returns the members once their configuration has committed, or nil after a timeout.
// A member whose removal has not committed can still be elected.
func (r *autoRecovery) committedMembers(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, surveyInterval)
	defer cancel()
	run := r.n.raft.Instance.Load()
	if run == nil {
		return nil
	}
	members, last := r.members(), run.Raft.LastIndex()
	for run.Raft.CommitIndex() < last {
		if syncutil.Sleep(ctx, reconcileInterval) != nil {
			return nil
		}
	}
	if !slices.Equal(members, r.members()) { // a new leader may have overwritten the entry
		return nil
	}
	return members
}

func (r *autoRecovery) members() (ids []string) {
	for _, server := range r.n.raft.Servers() {
		ids = append(ids, string(server.ID))
	}
	return ids
}
