package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/node/internal/bootstrap"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

const (
	discoverWait = 200 * time.Millisecond
	joinTimeout  = 5 * time.Second
	joinWaitMin  = 20 * time.Millisecond
	joinWaitMax  = 2 * time.Second
	logInterval  = 10 * time.Second

	maxDiscoverPeers = 12 // in one round, besides the voters and the join addresses
)

// joinOrBootstrap returns once the node belongs to a cluster, or is shutting down and no
// bootstrap depends on it. It retries indefinitely.
func (m *membership) joinOrBootstrap(ctx context.Context) error {
	m.joinBegan = time.Now()
	if err := m.resume(ctx); err != nil {
		return err
	}
	for wait := joinWaitMin; m.n.ident.ClusterID() == ""; {
		stopping := m.staying.Done()
		if m.staying.Err() == nil {
			if err := m.attempt(ctx); err != nil || m.n.ident.ClusterID() != "" {
				return err
			}
		} else if stopping = nil; m.commitments.Close() {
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

// stopJoining waits until it is decided whether the node belongs to a cluster. One that exits
// during its admission or a bootstrap would leave a member behind that nobody hands over.
func (m *membership) stopJoining(ctx context.Context) {
	m.stopStaying()
	select {
	case <-m.joinDone:
	case <-time.After(joinTimeout):
	case <-ctx.Done():
	}
}

// resume settles a bootstrap attempt that a crash has interrupted. It has succeeded if the node
// has written raft's configuration.
func (m *membership) resume(ctx context.Context) (err error) {
	current := m.commitments.Get()
	switch {
	case m.n.ident.ClusterID() != "" || current.Initiator != m.n.ident.ID:
	case m.n.raft.HasState():
		err = m.adopt(current.ClusterID)
	default:
		err = m.commitments.Abandon(current.ClusterID)
	}
	if err == nil && m.n.ident.ClusterID() != "" && m.n.isLastVoter() {
		m.n.raft.Campaign(ctx, m.n.raft.Term()) // the only voter need not wait for a timeout
	}
	return err
}

// attempt makes one round: it discovers peers, and then joins or bootstraps.
func (m *membership) attempt(ctx context.Context) error {
	m.discover(m.staying)
	if m.n.ident.ClusterID() != "" || m.n.stopErr() != nil { // discovery may have met a member with this node's ID
		return nil
	}
	for _, p := range m.bootstrapFacts().Peers {
		if p.ClusterId == "" || m.staying.Err() != nil {
			continue
		}
		if err := m.join(ctx, p); errors.Is(err, ErrDuplicateID) {
			m.n.fail(err)
			<-ctx.Done()
			return err
		} else if err != nil {
			m.setBlocked(err)
			continue
		}
		return nil
	}
	f := m.bootstrapFacts()
	switch step, current := bootstrap.Next(f), f.Commitment; step.Action {
	case bootstrap.Wait:
	case bootstrap.AwaitInitiator, bootstrap.CheckInitiator:
		m.logLimited("bound", "committed to a bootstrap set; waiting for its initiator", "founder", current.Initiator, "members", current.Members)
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
			blocked, err = m.bootstrap(ctx, append([]*nodepb.Peer{m.self()}, step.Others...))
		}
		if m.setBlocked(blocked); blocked == nil {
			return err
		}
	}
	if m.logLimiter.Allow("wait") {
		m.n.log.Log(ctx, warnIf(time.Since(m.joinBegan) > clusterGrace), "waiting for a cluster", "why", bootstrap.Next(m.bootstrapFacts()).Reason)
	}
	return nil
}

// setBlocked records why the node could not join or bootstrap.
func (m *membership) setBlocked(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.blocked = err
}

// bootstrapFacts returns what the node knows while it has no cluster.
func (m *membership) bootstrapFacts() bootstrap.Facts {
	cfg := &m.n.cfg
	f := bootstrap.Facts{
		ID: m.n.ident.ID, Peers: recovery.WithoutSuperseded(m.seen.Recent()), Commitment: m.commitments.Get(),
		Expect: cfg.BootstrapExpect, Join: cfg.Join, Ephemeral: cfg.Ephemeral, HostList: len(cfg.Join) > 1 && !testhook.Of(cfg.hooks).ImplicitJoin,
		HasReserve: m.n.recovery.hasReserve(), SawCluster: m.sawCluster.Load(), WrongSecret: m.n.wrongSecret(),
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f.LastErr, f.Blocked = errText(m.lastErr), m.blocked
	return f
}

func errText(err error) string {
	if err == nil {
		return "none"
	}
	return err.Error()
}

// logLimited logs a message at most once per logInterval for each key.
func (m *membership) logLimited(key, msg string, args ...any) {
	if m.logLimiter.Allow(key) {
		m.n.log.Log(context.Background(), slog.LevelInfo, msg, args...)
	}
}

// adoptIfCommitted adopts the cluster that this node has committed to, once a member of that
// cluster is seen.
func (m *membership) adoptIfCommitted(clusterID string) {
	current := m.commitments.Get()
	if clusterID == "" || m.n.ident.ClusterID() != "" || current.ClusterID != clusterID {
		return
	}
	if err := m.adopt(clusterID); err != nil {
		m.n.log.Warn("cannot record the cluster ID", "cluster", clusterID, "err", err)
	}
}

// adopt permanently records that the node belongs to the cluster.
func (m *membership) adopt(clusterID string) error {
	if m.n.ident.ClusterID() == "" {
		// The node may have met duplicates that the cluster has not accepted.
		defer m.n.book.ForgetBoots(m.n.ident.ID)
	}
	if err := m.n.ident.Adopt(clusterID); err != nil {
		if errors.Is(err, datadir.ErrStorage) {
			m.n.fail(err)
		}
		return err
	}
	syncutil.Notify(m.wake)
	m.changes.Send()
	return nil
}

// join asks a member to add this node as a learner.
func (m *membership) join(ctx context.Context, through *nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, m.n.latency.Stretch(joinTimeout))
	defer cancel()
	var reply nodepb.JoinReply
	if err := m.n.callAddr(ctx, through.Addr, through.NodeId, protocol.MethodJoin, m.joinRequest(), &reply); err != nil {
		if e, ok := errors.AsType[*fsm.Error](err); ok && e.Code == fsm.CodeAlreadyExists {
			return duplicateError(e.Message)
		}
		return err
	}
	if err := m.n.recovery.inherit(reply.SomeAutoRecover, reply.AllAutoRecover); err != nil {
		return err
	}
	m.admitter.Store(reply.LeaderId)
	for id, addr := range reply.Addrs {
		if _, known := m.n.book.Lookup(id); !known {
			m.n.book.Learn(id, addr, 0)
		}
	}
	if m.n.ident.ClusterID() == "" {
		if err := m.n.raft.Admission.Set(datadir.AdmissionRecord{ClusterID: reply.ClusterId, Index: reply.Index, Term: reply.Term}); err != nil {
			m.n.fail(err)
			return err
		}
		if err := m.n.generation.Inherit(reply.ClusterId, reply.Generation); err != nil {
			m.n.fail(fmt.Errorf("%w: %w", ErrStorage, err))
			return err
		}
		m.n.upgradeTimer.Start(m.n.upgradeElapsedOf(through))
		m.n.log.Info("joined", "cluster", reply.ClusterId, "leader", reply.LeaderId)
	}
	err := m.adopt(reply.ClusterId)
	m.n.served.merge(through)
	return err
}

func (m *membership) joinRequest() *nodepb.JoinRequest {
	return &nodepb.JoinRequest{
		NodeId: m.n.ident.ID, Addr: m.n.advertised(), MaxVersion: m.n.version(), Zone: m.n.cfg.Zone, Fresh: !m.n.raft.HasState(),
		Directory: m.n.ident.Directory,
	}
}

// stayConnected rediscovers and rejoins the cluster whenever no leader is known. All addresses
// may have changed, or the node may have been removed.
func (m *membership) stayConnected(ctx context.Context) {
	memberSince := time.Now()
	m.discover(ctx) // announces this node's address
	wait := joinWaitMin
	for {
		changed := m.n.raft.Changed()
		if m.n.raft.Leader() != "" {
			wait = joinWaitMin
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			continue
		}
		// Give an election in progress time to finish.
		if syncutil.Sleep(ctx, 2*m.n.raftTimeout()+wait/2+rand.N(wait)) != nil {
			return
		}
		wait = min(2*wait, joinWaitMax)
		if m.n.raft.Leader() == "" && m.n.standing() != lifecycle.Lost {
			m.discover(ctx)
			m.rejoin(ctx, memberSince)
			m.n.resetIfOrphaned(ctx)
		}
	}
}

// rejoin asks the cluster that this node belongs to to add it again. The time before
// memberSince, in which the node waited for a cluster, does not count toward a warning.
func (m *membership) rejoin(ctx context.Context, memberSince time.Time) {
	var last, refusal error
	for _, p := range m.seen.Recent() {
		if p.ClusterId != m.n.ident.ClusterID() || m.n.raft.Leader() != "" || syncutil.IsClosed(m.n.Closing()) {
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
	level := warnIf(m.n.noQuorum() && time.Since(memberSince) > noQuorumTimeouts*m.n.raftTimeout())
	if why, _ := m.n.whyNoLeader(); m.n.raft.Leader() == "" && m.logLimiter.Allow("alone/"+level.String()) {
		m.n.log.Log(ctx, level, "no leader", "why", why, "voters", m.n.raft.Voters(), "reached", len(m.seen.Recent()), "last_error", errText(last))
	}
}

// refused returns why the cluster has refused to take this node back, or nil.
func (m *membership) refused() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refusal
}
