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
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
	"github.com/miwnode/miwnode/node/nodepb"
)

// How long a starting node waits before the wait becomes a warning.
const (
	clusterGrace = 5 * time.Minute // the other replicas may be waiting for a host or an image
)

const (
	joinWaitMin = 20 * time.Millisecond
	joinWaitMax = 2 * time.Second
	logInterval = 10 * time.Second

	maxDiscoverPeers = 12 // in one round, besides the voters and the join addresses
)

// joinOrBootstrap returns once the node belongs to a cluster, or is shutting down and no
// bootstrap depends on it. It retries indefinitely.
func (m *Joiner) joinOrBootstrap(ctx context.Context) error {
	m.joinBegan = time.Now()
	if err := m.resume(ctx); err != nil {
		return err
	}
	for wait := joinWaitMin; m.Ident.ClusterID() == ""; {
		stopping := m.staying.Done()
		if m.staying.Err() == nil {
			if err := m.attempt(ctx); err != nil || m.Ident.ClusterID() != "" {
				return err
			}
		} else if stopping = nil; m.Generation.Commitments.Close() {
			return nil
		}
		select {
		case <-m.wake:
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

// StopJoining waits until it is decided whether the node belongs to a cluster. One that exits
// during its admission or a bootstrap would leave a member behind that nobody hands over.
func (m *Joiner) StopJoining(ctx context.Context) {
	m.stopStaying()
	select {
	case <-m.Discovery.JoinDone:
	case <-time.After(core.JoinTimeout):
	case <-ctx.Done():
	}
}

// resume settles a bootstrap attempt that a crash has interrupted. It has succeeded if the node
// has written raft's configuration.
func (m *Joiner) resume(ctx context.Context) (err error) {
	current := m.Generation.Commitments.Get()
	switch {
	case m.Ident.ClusterID() != "" || current.Initiator != m.Ident.ID:
	case m.Raft.HasState():
		err = m.adopt(current.ClusterID)
	default:
		err = m.Generation.Commitments.Abandon(current.ClusterID)
	}
	if err == nil && m.Ident.ClusterID() != "" && m.IsLastVoter() {
		m.Raft.Campaign(ctx, m.Raft.Term()) // the only voter need not wait for a timeout
	}
	return err
}

// attempt makes one round: it discovers peers, and then joins or bootstraps.
func (m *Joiner) attempt(ctx context.Context) error {
	m.discover(m.staying)
	if m.Ident.ClusterID() != "" || m.StopErr() != nil { // discovery may have met a member with this node's ID
		return nil
	}
	for _, p := range m.BootstrapFacts().Peers {
		if p.ClusterId == "" || m.staying.Err() != nil {
			continue
		}
		if err := m.join(ctx, p); errors.Is(err, ErrDuplicateID) {
			m.Fail(err)
			<-ctx.Done()
			return err
		} else if err != nil {
			m.setBlocked(err)
			continue
		}
		return nil
	}
	f := m.BootstrapFacts()
	switch step, current := bootstrap.Next(f), f.Commitment; step.Action {
	case bootstrap.Wait:
	case bootstrap.AwaitInitiator, bootstrap.CheckInitiator:
		m.LogLimited("bound", "committed to a bootstrap set; waiting for its initiator", "founder", current.Initiator, "members", current.Members)
		if step.Action == bootstrap.CheckInitiator {
			return m.releaseIfOrphaned(m.staying, current)
		}
		return nil
	case bootstrap.Initiate:
		var err error
		blocked := m.checkLoneWait(m.staying)
		if blocked == nil && len(current.Abandoned) > 0 { // each attempt writes to disk, so first see whether the obstacle is gone
			blocked = m.checkNoCluster(m.staying)
		}
		if blocked == nil {
			blocked, err = m.bootstrap(ctx, append([]*nodepb.Peer{m.DescribeSelf()}, step.Others...))
		}
		if m.setBlocked(blocked); blocked == nil {
			return err
		}
	}
	if m.LogLimiter.Allow("wait") {
		m.Log.Log(ctx, core.WarnIf(time.Since(m.joinBegan) > clusterGrace), "waiting for a cluster", "why", bootstrap.Next(m.BootstrapFacts()).Reason)
	}
	return nil
}

// setBlocked records why the node could not join or bootstrap.
func (m *Joiner) setBlocked(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.blocked = err
}

// BootstrapFacts returns what the node knows while it has no cluster.
func (m *Joiner) BootstrapFacts() bootstrap.Facts {
	cfg := &m.Cfg
	f := bootstrap.Facts{
		ID: m.Ident.ID, Peers: recovery.WithoutSuperseded(m.Discovery.Seen.Recent()), Commitment: m.Generation.Commitments.Get(),
		Expect: cfg.BootstrapExpect, Join: cfg.Join, Ephemeral: cfg.Ephemeral, HostList: len(cfg.Join) > 1 && !testhook.Of(cfg.Hooks).ImplicitJoin,
		HasReserve: m.Autorecover.HasReserve(), SawCluster: m.Discovery.SawCluster.Load(), WrongSecret: m.Access.WrongSecret(),
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f.LastErr, f.Blocked = core.ErrText(m.lastErr), m.blocked
	return f
}

// adoptIfCommitted adopts the cluster that this node has committed to, once a member of that
// cluster is seen.
func (m *Joiner) adoptIfCommitted(clusterID string) {
	current := m.Generation.Commitments.Get()
	if clusterID == "" || m.Ident.ClusterID() != "" || current.ClusterID != clusterID {
		return
	}
	if err := m.adopt(clusterID); err != nil {
		m.Log.Warn("cannot record the cluster ID", "cluster", clusterID, "err", err)
	}
}

// adopt permanently records that the node belongs to the cluster.
func (m *Joiner) adopt(clusterID string) error {
	if m.Ident.ClusterID() == "" {
		// The node may have met duplicates that the cluster has not accepted.
		defer m.Book.ForgetBoots(m.Ident.ID)
	}
	if err := m.Ident.Adopt(clusterID); err != nil {
		if errors.Is(err, datadir.ErrStorage) {
			m.Fail(err)
		}
		return err
	}
	syncutil.Notify(m.wake)
	m.Discovery.Changes.Send()
	return nil
}

// join asks a member to add this node as a learner.
func (m *Joiner) join(ctx context.Context, through *nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, m.Latency.Stretch(core.JoinTimeout))
	defer cancel()
	var reply nodepb.JoinReply
	if err := m.CallAddr(ctx, through.Addr, through.NodeId, protocol.MethodJoin, m.JoinRequest(), &reply); err != nil {
		if e, ok := errors.AsType[*fsm.Error](err); ok && e.Code == fsm.CodeAlreadyExists {
			return duplicateError(e.Message)
		}
		return err
	}
	if err := m.Autorecover.Inherit(reply.SomeAutoRecover, reply.AllAutoRecover); err != nil {
		return err
	}
	m.Discovery.Admitter.Store(reply.LeaderId)
	for id, addr := range reply.Addrs {
		if _, known := m.Book.Lookup(id); !known {
			m.Book.Learn(id, addr, 0)
		}
	}
	if m.Ident.ClusterID() == "" {
		if err := m.Raft.Admission.Set(datadir.AdmissionRecord{ClusterID: reply.ClusterId, Index: reply.Index, Term: reply.Term}); err != nil {
			m.Fail(err)
			return err
		}
		if err := m.Current.Inherit(reply.ClusterId, reply.Generation); err != nil {
			m.Fail(fmt.Errorf("%w: %w", datadir.ErrStorage, err))
			return err
		}
		m.Upgrade.UpgradeTimer.Start(m.Upgrade.UpgradeElapsedOf(through))
		m.Log.Info("joined", "cluster", reply.ClusterId, "leader", reply.LeaderId)
	}
	err := m.adopt(reply.ClusterId)
	m.Rivals.Served.Merge(through)
	return err
}

func (m *Joiner) JoinRequest() *nodepb.JoinRequest {
	return &nodepb.JoinRequest{
		NodeId: m.Ident.ID, Addr: m.Advertised(), MaxVersion: m.Version(), Zone: m.Cfg.Zone, Fresh: !m.Raft.HasState(),
		Directory: m.Ident.Directory,
	}
}

// stayConnected rediscovers and rejoins the cluster whenever no leader is known. All addresses
// may have changed, or the node may have been removed.
func (m *Joiner) stayConnected(ctx context.Context) {
	memberSince := time.Now()
	m.discover(ctx) // announces this node's address
	wait := joinWaitMin
	for {
		changed := m.Raft.Changed()
		if m.Raft.Leader() != "" {
			wait = joinWaitMin
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			continue
		}
		// Give an election in progress time to finish.
		if syncutil.Sleep(ctx, 2*m.RaftTimeout()+wait/2+rand.N(wait)) != nil {
			return
		}
		wait = min(2*wait, joinWaitMax)
		if m.Raft.Leader() == "" && m.Generation.Standing() != lifecycle.Lost {
			m.discover(ctx)
			m.rejoin(ctx, memberSince)
			m.resetIfOrphaned(ctx)
		}
	}
}

// rejoin asks the cluster that this node belongs to to add it again. The time before
// memberSince, in which the node waited for a cluster, does not count toward a warning.
func (m *Joiner) rejoin(ctx context.Context, memberSince time.Time) {
	var last, refusal error
	for _, p := range m.Discovery.Seen.Recent() {
		if p.ClusterId != m.Ident.ClusterID() || m.Raft.Leader() != "" || syncutil.IsClosed(m.Closing()) {
			continue
		}
		if last = m.join(ctx, p); last == nil {
			return
		} else if errors.Is(last, fsm.ErrPermissionDenied) {
			refusal = last
		}
	}
	m.mu.Lock()
	last, m.refusal = errors.Join(last, m.lastErr), refusal
	m.mu.Unlock()
	level := core.WarnIf(m.Generation.NoQuorum() && time.Since(memberSince) > generation.NoQuorumTimeouts*m.RaftTimeout())
	if why, _ := m.Up.WhyNoLeader(); m.Raft.Leader() == "" && m.LogLimiter.Allow("alone/"+level.String()) {
		m.Log.Log(ctx, level, "no leader", "why", why, "voters", m.Raft.Voters(), "reached", len(m.Discovery.Seen.Recent()), "last_error", core.ErrText(last))
	}
}

// Refused returns why the cluster has refused to take this node back, or nil.
func (m *Joiner) Refused() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refusal
}

// resetIfOrphaned restarts an ephemeral learner whose voters are all gone. It could never get a
// leader again, and would keep new replicas from bootstrapping. It has no vote, so the cluster
// loses nothing if the voters are only hidden.
func (n *Joiner) resetIfOrphaned(ctx context.Context) {
	orphaned := func() bool {
		return n.Generation.Disposable() && !n.Generation.AwaitsRecovery() && n.Generation.NoQuorum() && !protocol.IsVoter(n.Raft.Servers(), n.Ident.ID) && !n.Generation.HeldBack() && !n.Generation.MayHaveHolders()
	}
	if !orphaned() {
		return
	}
	p := n.pollAll(ctx)
	voter := func(peer *nodepb.Peer) bool { return peer.ClusterId == n.Ident.ClusterID() && !peer.NonVoter }
	if p.Complete() && !slices.ContainsFunc(p.Peers, voter) && orphaned() && ctx.Err() == nil {
		if n.Rivals.WithLog(&rivals.State{}).HasState {
			lost := recovery.LostRecord{Format: datadir.Format, ClusterID: n.Ident.ClusterID(), HadState: true}
			if err := n.DataDir.Write(recovery.LostFile, lost); err != nil {
				n.Fail(fmt.Errorf("%w: %w", datadir.ErrStorage, err))
				return
			}
		}
		_ = n.Generation.RestartEmpty("no voter of its cluster is left at the join addresses") // the node stops either way
	}
}
