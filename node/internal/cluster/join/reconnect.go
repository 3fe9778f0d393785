package join

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/logging"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
)

// stayConnected rediscovers and rejoins the cluster whenever no leader is known. All addresses
// may have changed, or the node may have been removed.
func (j *Joiner) stayConnected(ctx context.Context) {
	memberSince := time.Now()
	j.discover(ctx) // announces this node's address
	wait := joinWaitMin
	for {
		changed := j.Raft.Changed()
		if j.Raft.Leader() != "" {
			wait = joinWaitMin
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			continue
		}
		// Give an election in progress time to finish.
		if syncutil.Sleep(ctx, 2*j.RaftTimeout()+wait/2+rand.N(wait)) != nil {
			return
		}
		wait = min(2*wait, joinWaitMax)
		if j.Raft.Leader() == "" && j.generation.Standing() != lifecycle.Lost {
			j.discover(ctx)
			j.rejoin(ctx, memberSince)
			j.resetIfOrphaned(ctx)
		}
	}
}

// rejoin asks the cluster that this node belongs to to add it again. The time before
// memberSince, in which the node waited for a cluster, does not count toward a warning.
func (j *Joiner) rejoin(ctx context.Context, memberSince time.Time) {
	var last, refusal error
	for _, p := range j.discovery.Seen().Recent() {
		if p.ClusterId != j.Ident.ClusterID() || j.Raft.Leader() != "" || syncutil.IsClosed(j.Closing()) {
			continue
		}
		if last = j.join(ctx, p); last == nil {
			return
		} else if errors.Is(last, fsm.ErrPermissionDenied) {
			refusal = last
		}
	}
	j.mu.Lock()
	last, j.refusal = errors.Join(last, j.lastErr), refusal
	j.mu.Unlock()
	level := logging.WarnIf(j.generation.NoQuorum() && time.Since(memberSince) > generation.NoQuorumTimeouts*j.RaftTimeout())
	if why, _ := j.callbacks.WhyNoLeader(); j.Raft.Leader() == "" && j.LogLimiter.Allow("alone/"+level.String()) {
		j.Log.Log(ctx, level, "no leader", "why", why, "voters", j.Raft.Voters(), "reached", len(j.discovery.Seen().Recent()), "last_error", logging.ErrText(last))
	}
}

// Refused returns why the cluster has refused to take this node back, or nil.
func (j *Joiner) Refused() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.refusal
}

// resetIfOrphaned restarts an ephemeral learner whose voters are all gone. It could never get a
// leader again, and would keep new replicas from bootstrapping. It has no vote, so the cluster
// loses nothing if the voters are only hidden.
//
// The node keeps its state if a recovery may need it, if it may be the only copy, or if work may
// still be running under the cluster's leases. The poll takes time, so the node checks again after it.
func (j *Joiner) resetIfOrphaned(ctx context.Context) {
	orphaned := func() bool {
		if !j.generation.Disposable() || j.generation.AwaitsRecovery() {
			return false
		}
		leaderlessNonVoter := j.generation.NoQuorum() && !protocol.IsVoter(j.Raft.Servers(), j.Ident.ID)
		return leaderlessNonVoter && !j.generation.HeldBack() && !j.generation.MayHaveHolders()
	}
	if !orphaned() {
		return
	}
	p := j.pollAll(ctx)
	voter := func(peer *nodepb.Peer) bool { return peer.ClusterId == j.Ident.ClusterID() && !peer.NonVoter }
	votersGone := p.Complete() && !slices.ContainsFunc(p.Peers, voter)
	if votersGone && orphaned() && ctx.Err() == nil {
		if j.rivals.WithLog(&rivals.State{}).HasState {
			lost := recovery.LostRecord{Format: datadir.Format, ClusterID: j.Ident.ClusterID(), HadState: true}
			if err := j.DataDir.Write(recovery.LostFile, lost); err != nil {
				j.Fail(fmt.Errorf("%w: %w", datadir.ErrStorage, err))
				return
			}
		}
		_ = j.generation.RestartEmpty("no voter of its cluster is left at the join addresses") // the node stops either way
	}
}
