package join

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/logging"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// clusterGrace is how long a node waits for a cluster before it warns. ServingErr can pass meanwhile,
// so the warning may be the only sign that no work runs.
const clusterGrace = time.Minute

const (
	joinWaitMin = 20 * time.Millisecond
	joinWaitMax = 2 * time.Second

	maxDiscoverPeers = 12 // in one round, besides the voters and the join addresses
)

// joinOrBootstrap returns once the node belongs to a cluster, or is shutting down and no
// bootstrap depends on it. It retries indefinitely.
func (j *Joiner) joinOrBootstrap(ctx context.Context) error {
	j.joinBegan = time.Now()
	if err := j.resume(ctx); err != nil {
		return err
	}
	for wait := joinWaitMin; j.Ident.ClusterID() == ""; {
		stopping := j.staying.Done()
		if j.staying.Err() == nil {
			if err := j.attempt(ctx); err != nil || j.Ident.ClusterID() != "" {
				return err
			}
		} else if stopping = nil; j.generation.Commitments().Close() {
			return nil
		}
		select {
		case <-j.wake:
			wait = joinWaitMin
		case <-time.After(wait/2 + rand.N(wait)):
			wait = min(2*wait, joinWaitMax)
		case <-stopping:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// resume settles a bootstrap attempt that a crash has interrupted. It has succeeded if the node
// has written raft's configuration.
func (j *Joiner) resume(ctx context.Context) (err error) {
	current := j.generation.Commitments().Get()
	switch {
	case j.Ident.ClusterID() != "" || current.Initiator != j.Ident.ID:
	case j.Raft.HasState():
		err = j.adopt(current.ClusterID)
	default:
		err = j.generation.Commitments().Abandon(current.ClusterID)
	}
	if err == nil && j.Ident.ClusterID() != "" && j.IsLastVoter() {
		j.Raft.Campaign(ctx, j.Raft.Term()) // the only voter need not wait for a timeout
	}
	return err
}

// attempt makes one round: it discovers peers, and then joins or bootstraps.
func (j *Joiner) attempt(ctx context.Context) error {
	j.discover(j.staying)
	if j.Ident.ClusterID() != "" || j.StopErr() != nil { // discovery may have met a member with this node's ID
		return nil
	}
	peers := j.BootstrapFacts().Peers
	if j.upgrade.FailBesideUnsupported(peers) != nil { // an older leader would admit this node
		return nil
	}
	for _, p := range peers {
		if p.ClusterId == "" || j.staying.Err() != nil {
			continue
		}
		if err := j.join(ctx, p); errors.Is(err, ErrDuplicateID) {
			j.Fail(err)
			<-ctx.Done()
			return err
		} else if err != nil {
			j.setBlocked(err)
			continue
		}
		return nil
	}
	f := j.BootstrapFacts()
	switch step, current := bootstrap.Next(f), f.Commitment; step.Action {
	case bootstrap.Wait:
	case bootstrap.AwaitInitiator, bootstrap.CheckInitiator:
		j.LogLimited("bound", "committed to a bootstrap set; waiting for its initiator", "founder", current.Initiator, "members", current.Members)
		if step.Action == bootstrap.CheckInitiator {
			return j.releaseIfOrphaned(j.staying, current)
		}
		return nil
	case bootstrap.Initiate:
		var err error
		blocked := j.autorecover.CheckLoneWait(j.staying)
		if blocked == nil && len(current.Abandoned) > 0 { // each attempt writes to disk, so first see whether the obstacle is gone
			blocked = j.checkNoCluster(j.staying)
		}
		if blocked == nil {
			blocked, err = j.bootstrap(ctx, append([]*nodepb.Peer{j.DescribeSelf()}, step.Others...))
		}
		if j.setBlocked(blocked); blocked == nil {
			return err
		}
	}
	if j.LogLimiter.Allow("wait") {
		j.Log.Log(ctx, logging.WarnIf(time.Since(j.joinBegan) > clusterGrace), "waiting for a cluster, and running no work until then", "why", bootstrap.Next(j.BootstrapFacts()).Reason)
	}
	return nil
}

// setBlocked records why the node could not join or bootstrap.
func (j *Joiner) setBlocked(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.blocked = err
}

// BootstrapFacts returns what the node knows while it has no cluster.
func (j *Joiner) BootstrapFacts() bootstrap.Facts {
	cfg := &j.Cfg
	f := bootstrap.Facts{
		ID: j.Ident.ID, Peers: recovery.WithoutSuperseded(j.discovery.Seen().Recent()), Commitment: j.generation.Commitments().Get(),
		Expect: cfg.BootstrapExpect, Join: cfg.Join, Ephemeral: cfg.Ephemeral, HostList: len(cfg.Join) > 1 && !testhook.Of(cfg.Hooks).ImplicitJoin,
		HasReserve: j.autorecover.HasReserve(), SawCluster: j.discovery.SawCluster(), WrongSecret: j.access.WrongSecret(),
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	f.LastErr, f.Blocked = logging.ErrText(j.lastErr), j.blocked
	return f
}

// adoptIfCommitted adopts the cluster that this node has committed to, once a member of that
// cluster is seen.
func (j *Joiner) adoptIfCommitted(clusterID string) {
	current := j.generation.Commitments().Get()
	if clusterID == "" || j.Ident.ClusterID() != "" || current.ClusterID != clusterID {
		return
	}
	if err := j.adopt(clusterID); err != nil {
		j.Log.Warn("cannot record the cluster ID", "cluster", clusterID, "err", err)
	}
}

// adopt permanently records that the node belongs to the cluster.
func (j *Joiner) adopt(clusterID string) error {
	if j.Ident.ClusterID() == "" {
		// The node may have met duplicates that the cluster has not accepted.
		defer j.Book.ForgetBoots(j.Ident.ID)
	}
	if err := j.Ident.Adopt(clusterID); err != nil {
		if errors.Is(err, datadir.ErrStorage) {
			j.Fail(err)
		}
		return err
	}
	syncutil.Notify(j.wake)
	j.discovery.NotifyChanged()
	return nil
}

// join asks a member to add this node as a learner.
func (j *Joiner) join(ctx context.Context, through *nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, j.Latency.Stretch(core.JoinTimeout))
	defer cancel()
	var reply nodepb.JoinReply
	if err := j.CallAddr(ctx, through.Addr, through.NodeId, protocol.MethodJoin, j.Request(), &reply); err != nil {
		if e, ok := errors.AsType[*fsm.Error](err); ok && e.Code == fsm.CodeAlreadyExists {
			return duplicateError(e.Message)
		}
		return err
	}
	if err := j.autorecover.Inherit(reply.SomeAutoRecover, reply.AllAutoRecover); err != nil {
		return err
	}
	j.discovery.NoteAdmission(reply.LeaderId)
	for id, addr := range reply.Addrs {
		if _, known := j.Book.Lookup(id); !known {
			j.Book.Learn(id, addr, 0)
		}
	}
	if j.Ident.ClusterID() == "" {
		if err := j.Raft.Admission.Set(datadir.AdmissionRecord{ClusterID: reply.ClusterId, Index: reply.Index, Term: reply.Term}); err != nil {
			j.Fail(err)
			return err
		}
		if err := j.Current.Inherit(reply.ClusterId, reply.Generation); err != nil {
			j.Fail(fmt.Errorf("%w: %w", datadir.ErrStorage, err))
			return err
		}
		j.upgrade.InheritTimer(through)
		j.Log.Info("joined", "cluster", reply.ClusterId, "leader", reply.LeaderId)
	}
	err := j.adopt(reply.ClusterId)
	j.rivals.MergeServed(through)
	return err
}

// Request returns this node's request to join.
func (j *Joiner) Request() *nodepb.JoinRequest {
	return &nodepb.JoinRequest{
		NodeId: j.Ident.ID, Addr: j.Advertised(), MaxVersion: j.Version(), Zone: j.Cfg.Zone, Fresh: !j.Raft.HasState(),
		Directory: j.Ident.Directory,
	}
}
