package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	"uuid"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/transport"
)

// bootstrap makes one attempt to create a cluster, which either succeeds or is abandoned for
// good. The node commits first and looks for competitors afterwards. So of two initiators that can
// reach each other, at least one sees the other's commitment, even if their sets are disjoint.
// jepsen/model/bootstrap.pml is a model of this.
//
// blocked is the reason why the attempt failed. err is an error of the node's storage.
func (j *Joiner) bootstrap(ctx context.Context, set []*nodepb.Peer) (blocked, err error) {
	want := bootstrap.Commitment{ClusterID: uuid.New().String(), Initiator: j.Ident.ID, Version: bootstrap.CommonVersion(set)}
	for _, p := range set {
		want.Members = append(want.Members, p.NodeId)
	}
	if err := j.generation.Commitments().Commit(want); err != nil {
		return err, nil // another initiator was first
	}
	if err := j.autorecover.InheritFromSet(set); err != nil {
		return nil, err
	}
	blocked = j.collectCommitments(j.staying, want, set)
	if blocked == nil {
		blocked = j.checkNoCluster(j.staying)
	}
	if blocked != nil {
		err = j.generation.Commitments().Abandon(want.ClusterID)
	} else if err = j.writeFirstConfiguration(ctx, want.Members); err == nil {
		j.Log.Info("cluster bootstrapped", "cluster", want.ClusterID, "members", want.Members)
		err = j.adopt(want.ClusterID)
	}
	if err != nil {
		return nil, err
	}
	// The members adopt the cluster before the first election, or are released.
	syncutil.Each(set[1:], func(p *nodepb.Peer) error { _, err := j.DiscoverAddr(ctx, p.Addr); return err })
	j.Raft.Campaign(ctx, j.Raft.Term())
	return blocked, nil
}

// collectCommitments requests a commitment from every other member of the set.
func (j *Joiner) collectCommitments(ctx context.Context, want bootstrap.Commitment, set []*nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, j.Latency.Stretch(discovery.Timeout))
	defer cancel()
	return cmp.Or(syncutil.Each(set[1:], func(p *nodepb.Peer) error {
		reply := &nodepb.PromiseReply{}
		err := j.CallAddr(ctx, p.Addr, p.NodeId, protocol.MethodCommitment, &nodepb.PromiseRequest{ClusterId: want.ClusterID, Members: set}, reply)
		if err == nil && !reply.Given {
			err = errors.New(reply.Reason)
		}
		if err != nil {
			return fmt.Errorf("node %s did not commit to the bootstrap: %w", p.NodeId, err)
		}
		return nil
	})...)
}

// checkNoCluster returns nil if no node that this one knows of belongs to a cluster or is
// committed to the attempt of another.
//
// New replicas must not bootstrap beside old ones that they cannot reach, so each join address
// must respond if the node is ephemeral, has seen a cluster, or finds more replicas under one
// name than it expects. Otherwise Join may list hosts that are not up yet, and the node waits
// for those only for a limited time.
func (j *Joiner) checkNoCluster(ctx context.Context) error {
	for {
		waited := time.Since(j.joinBegan) >= bootstrap.MissingHostWait
		p := j.pollAll(ctx)
		if err := cmp.Or(bootstrap.CheckPoll(j.BootstrapFacts(), p, time.Since(j.joinBegan)), context.Cause(ctx)); err != nil || p.Down == nil || waited {
			return err
		}
		j.setBlocked(fmt.Errorf("it waits up to %v for every join address to respond before it bootstraps: %w", bootstrap.MissingHostWait, p.Down))
		if err := syncutil.Sleep(ctx, discovery.RoundWait); err != nil {
			return err
		}
	}
}

// releaseIfOrphaned drops the commitment of an ephemeral node to an initiator that is gone with
// its data directory, and can never release it. That takes the same evidence as a bootstrap.
func (j *Joiner) releaseIfOrphaned(ctx context.Context, current bootstrap.Commitment) error {
	p := j.pollAll(ctx)
	if !p.Complete() || slices.ContainsFunc(p.Peers, current.Pending) {
		return nil
	}
	return j.generation.Commitments().Release(current.Initiator, []string{current.ClusterID})
}

// writeFirstConfiguration writes raft's initial configuration.
func (j *Joiner) writeFirstConfiguration(ctx context.Context, members []string) error {
	run := j.Raft.Instance.Load()
	if run == nil {
		return errors.New("raft is not running")
	}
	var cfg raft.Configuration
	for i, id := range members {
		s := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
		if i >= j.Cfg.Voters {
			s.Suffrage = raft.Nonvoter
		}
		cfg.Servers = append(cfg.Servers, s)
	}
	if err := j.Raft.UndoPartialBootstrap(); err != nil {
		return err
	}
	return run.Wait(ctx, run.Raft.BootstrapCluster(cfg))
}

// HandleCommitment serves an initiator's request for a commitment.
func (j *Joiner) HandleCommitment(_ context.Context, peer transport.Identity, q *nodepb.PromiseRequest) (*nodepb.PromiseReply, error) {
	refuse := func(format string, args ...any) (*nodepb.PromiseReply, error) {
		return &nodepb.PromiseReply{Reason: fmt.Sprintf(format, args...)}, nil
	}
	if mine := j.Ident.ClusterID(); mine != "" {
		if mine == q.ClusterId {
			return &nodepb.PromiseReply{Given: true}, nil
		}
		return refuse("belongs to cluster %s", mine)
	}
	if j.Raft.HasState() || j.autorecover.HasReserve() {
		return refuse("already has raft state")
	}
	want := bootstrap.Commitment{ClusterID: q.ClusterId, Initiator: peer.NodeID, Version: bootstrap.CommonVersion(q.Members)}
	inSet := false
	for _, p := range q.Members {
		want.Members = append(want.Members, p.NodeId)
		inSet = inSet || p.NodeId == j.Ident.ID
	}
	// A node commits only to a set that includes it, and only to the member with the lowest ID.
	invitedByFirst := inSet && want.Members[0] == peer.NodeID
	switch expect := j.Cfg.BootstrapExpect; {
	case q.ClusterId == "" || !invitedByFirst || !slices.IsSorted(want.Members):
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "invalid bootstrap set: it must be sorted, start with %s and include this node", peer.NodeID)
	case len(want.Members) != expect:
		return refuse("expects %d nodes, not %d", expect, len(want.Members))
	}
	if err := cmp.Or(j.generation.Commitments().Release(peer.NodeID, q.Members[0].Abandoned), j.generation.Commitments().Commit(want)); err != nil {
		return refuse("%v", err)
	}
	return &nodepb.PromiseReply{Given: true}, j.autorecover.InheritFromSet(q.Members)
}
