package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/syncutil"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/voters"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

const (
	discoverTimeout = 2 * time.Second // for one request to one peer
	discoverWait    = 200 * time.Millisecond
	joinTimeout     = 5 * time.Second
	peerMemory      = 5 * time.Second // how long a peer counts as seen after contact
	joinWaitMin     = 20 * time.Millisecond
	joinWaitMax     = 2 * time.Second
	logInterval     = 10 * time.Second

	maxDiscoverPeers = 12 // in one round, besides the voters and the join addresses
)

func newClusterID() string { return uuid.NewString() }

// joinOrBootstrap returns once the node belongs to a cluster. It retries indefinitely.
func (m *membership) joinOrBootstrap(ctx context.Context) error {
	if err := m.resume(ctx); err != nil || m.n.ident.ClusterID() != "" {
		return err
	}
	wait := joinWaitMin
	for m.n.ident.ClusterID() == "" {
		if err := m.attempt(ctx); err != nil {
			return err
		}
		if m.n.ident.ClusterID() != "" {
			break
		}
		select {
		case <-m.wake:
			wait = joinWaitMin
		case <-time.After(wait/2 + rand.N(wait)):
			wait = min(2*wait, joinWaitMax)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// resume completes a bootstrap that was interrupted after the initiator had written raft's
// configuration but before it recorded the cluster ID.
func (m *membership) resume(ctx context.Context) error {
	current := m.commitments.get()
	if m.n.ident.ClusterID() == "" && current.Initiator == m.n.ident.ID && current.ClusterID != "" && m.n.raft.HasState() {
		if err := m.adopt(current.ClusterID); err != nil {
			return err
		}
	}
	if m.n.ident.ClusterID() != "" && slices.Equal(m.n.raft.Voters(), []string{m.n.ident.ID}) {
		m.n.raft.Campaign(ctx, m.n.raft.Term()) // the only voter need not wait for a timeout
	}
	return nil
}

// attempt makes one round: it discovers peers, and then joins or bootstraps.
func (m *membership) attempt(ctx context.Context) error {
	m.discover(ctx)
	if m.n.ident.ClusterID() != "" || m.n.Healthy() != nil { // discovery may have met a member with this node's ID
		return nil
	}
	peers := recovery.WithoutSuperseded(m.recent())
	for _, p := range peers {
		if p.ClusterId == "" {
			continue
		}
		if current := m.commitments.get(); current.ClusterID != "" && current.Initiator == m.n.ident.ID {
			// A cluster already exists, so this node's attempt must never complete.
			if err := m.commitments.abandon(current.ClusterID); err != nil {
				return err
			}
		} else if current.ClusterID != "" {
			m.logLimited("bound", "committed to a bootstrap set; waiting for its initiator", "founder", current.Initiator, "members", current.Members)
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
	set, err := m.nextBootstrapSet(peers)
	if err != nil {
		return err
	}
	if set != nil {
		err := m.checkNoCluster(ctx)
		if m.setBlocked(err); err == nil {
			_, err := m.bootstrapCluster(ctx, set)
			return err
		}
	}
	m.logLimited("wait", "waiting for a cluster", "why", m.whyNoCluster())
	return nil
}

// setBlocked records why the node could not join or bootstrap.
func (m *membership) setBlocked(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.blocked = err
}

// whyNoCluster explains what the node is waiting for. Older clients match the substring "no
// cluster yet".
func (m *membership) whyNoCluster() string {
	peers, current := m.recent(), m.commitments.get()
	m.mu.Lock()
	last, blocked := m.lastErr, m.blocked
	m.mu.Unlock()
	expect, free := m.n.cfg.BootstrapExpect, 1
	for _, p := range peers {
		switch {
		case p.ClusterId != "" && errors.Is(blocked, fsm.ErrNoQuorum):
			return fmt.Sprintf("the node belongs to no cluster yet: cluster %s exists, but node %s knows no leader to admit this one; miwnode status on that node shows why", p.ClusterId, p.NodeId)
		case p.ClusterId != "" && blocked != nil:
			return fmt.Sprintf("the node belongs to no cluster yet: it cannot join cluster %s through node %s: %v", p.ClusterId, p.NodeId, blocked)
		case p.ClusterId != "":
			return fmt.Sprintf("the node belongs to no cluster yet: it is joining cluster %s through node %s", p.ClusterId, p.NodeId)
		case int(p.Expect) == expect:
			free++
		}
	}
	switch {
	case expect > 0 && free >= expect && blocked != nil:
		return fmt.Sprintf("the node belongs to no cluster yet: %v", blocked)
	case expect > 0 && free >= expect:
		return fmt.Sprintf("the node belongs to no cluster yet: all %d expected nodes are seen; the one with the lowest ID bootstraps the cluster, or its status shows why not; last error: %s", expect, errText(last))
	case expect > 0 && current.ClusterID != "" && current.Initiator != m.n.ident.ID:
		return fmt.Sprintf("the node belongs to no cluster yet: it is waiting for node %s, which began to bootstrap one; restart that node", current.Initiator)
	case expect > 0:
		return fmt.Sprintf("the node belongs to no cluster yet: %d of %d expected nodes seen; start the others and check the join addresses; last error: %s", free, expect, errText(last))
	}
	return fmt.Sprintf("the node belongs to no cluster yet: no member responds at %s; last error: %s", strings.Join(m.n.cfg.Join, ", "), errText(last))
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

// self returns this node's description for discovery.
func (m *membership) self() *nodepb.Peer {
	id, current := m.n.identity(), m.commitments.get()
	return &nodepb.Peer{
		NodeId: id.NodeID, Addr: id.Addr, ClusterId: id.ClusterID,
		Expect: uint32(m.n.cfg.BootstrapExpect), PromisedTo: current.ClusterID, Abandoned: current.Abandoned, MaxVersion: m.n.version(),
		Leaving: syncutil.IsClosed(m.n.Closing()),
	}
}

// recent returns the peers seen within peerMemory, sorted by ID.
func (m *membership) recent() []*nodepb.Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	var list []*nodepb.Peer
	for id, s := range m.seen {
		if time.Since(s.at) > peerMemory {
			delete(m.seen, id)
			continue
		}
		list = append(list, s.peer)
	}
	slices.SortFunc(list, func(a, b *nodepb.Peer) int {
		if a.NodeId < b.NodeId {
			return -1
		}
		return 1
	})
	return list
}

// observePeer records a peer's description of itself.
func (m *membership) observePeer(p *nodepb.Peer, boot uint64) {
	if p == nil || p.NodeId == "" || p.NodeId == m.n.ident.ID {
		return
	}
	// A member accepts the address of a non-member only once that node has joined.
	if mine := m.n.ident.ClusterID(); mine == "" || p.ClusterId == mine {
		m.n.book.Learn(p.NodeId, p.Addr, boot)
	}
	if p.ClusterId != "" {
		m.sawCluster.Store(true)
	}
	m.mu.Lock()
	before := m.seen[p.NodeId]
	m.seen[p.NodeId] = &seenPeer{peer: p, at: time.Now()}
	m.mu.Unlock()
	if before == nil || before.peer.ClusterId != p.ClusterId || before.peer.PromisedTo != p.PromisedTo {
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	if err := m.commitments.release(p.NodeId, p.Abandoned); err != nil {
		m.n.log.Warn("cannot release the bootstrap commitment", "err", err)
	}
	m.adoptIfCommitted(p.ClusterId)
}

// observeHandshake is observePeer for a peer of which only the handshake is known.
func (m *membership) observeHandshake(peer transport.Identity) {
	if current := m.commitments.get(); current.ClusterID != "" && current.ClusterID == peer.ClusterID {
		select {
		case m.wake <- struct{}{}: // the cluster that this node committed to exists: discover again
		default:
		}
	}
}

// adoptIfCommitted adopts the cluster that this node has committed to, once a member of that
// cluster is seen.
func (m *membership) adoptIfCommitted(clusterID string) {
	current := m.commitments.get()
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
	select {
	case m.wake <- struct{}{}:
	default:
	}
	m.changes.Send()
	return nil
}

// discover queries all candidate addresses concurrently.
func (m *membership) discover(ctx context.Context) {
	addrs := m.candidates(ctx)
	results := make(chan error, len(addrs))
	for _, addr := range addrs {
		m.discovering.Go(func() { results <- m.discoverAddr(ctx, addr) })
	}
	// A slow peer must not delay the round.
	timer := time.NewTimer(discoverWait)
	defer timer.Stop()
	for range addrs {
		select {
		case err := <-results:
			m.noteErr(err)
		case <-timer.C:
			m.noteErr(errors.New("some peers did not respond promptly"))
			return
		}
	}
}

func (m *membership) noteErr(err error) {
	if err != nil {
		m.mu.Lock()
		m.lastErr = err
		m.mu.Unlock()
	}
}

// discoverAddr exchanges peer descriptions with the node at addr.
func (m *membership) discoverAddr(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var reply nodepb.DiscoverReply
	if err := m.n.callAddr(ctx, addr, "", consensus.MethodDiscover, &nodepb.DiscoverRequest{Self: m.self(), Known: m.recent()}, &reply); err != nil {
		return fmt.Errorf("%s: %w", addr, err)
	}
	m.observePeer(reply.Self, 0)
	if !syncutil.IsClosed(m.n.Ready()) {
		m.absences.Merge(reply.AbsentMs, time.Now())
	}
	for _, p := range reply.Known {
		m.n.book.Learn(p.NodeId, p.Addr, 0)
	}
	return nil
}

// candidates returns the join addresses and the last known addresses of peers. In a large
// cluster those are the voters and a random few: without a leader, every node repeats this.
func (m *membership) candidates(ctx context.Context) []string {
	addrs, _, err := m.resolveJoin(ctx)
	if m.noteErr(err); err != nil {
		m.logLimited("lookup", "join name does not resolve", "err", err)
	}
	known := m.n.book.Addrs(m.n.ident.ID)
	if m.n.ident.ClusterID() != "" || m.sawCluster.Load() { // a bootstrap needs to see all peers
		known = sample(known, maxDiscoverPeers)
		for _, id := range m.n.raft.Voters() {
			if addr, err := m.n.book.Resolve(id); err == nil {
				known = append(known, addr)
			}
		}
	}
	return m.withoutSelf(append(addrs, known...))
}

// sample returns up to n random elements of addrs, which it reorders.
func sample(addrs []string, n int) []string {
	if len(addrs) <= n {
		return addrs
	}
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:n]
}

// resolveJoin resolves the join names. It returns the addresses that it found even with an
// error. widest is the largest number of IPv4 or IPv6 addresses that one name has.
func (m *membership) resolveJoin(ctx context.Context) (addrs []string, widest int, err error) {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	for _, name := range m.n.cfg.Join {
		found, lookupErr := m.n.cfg.Network.Lookup(ctx, name)
		addrs, err = append(addrs, found...), cmp.Or(err, lookupErr)
		ipv4 := slices.DeleteFunc(slices.Clone(found), func(a string) bool { return strings.HasPrefix(a, "[") })
		widest = max(widest, len(ipv4), len(found)-len(ipv4))
	}
	return m.withoutSelf(addrs), widest, err
}

// withoutSelf sorts addresses and removes duplicates and the node's own.
func (m *membership) withoutSelf(addrs []string) []string {
	slices.Sort(addrs)
	return slices.DeleteFunc(slices.Compact(addrs), func(a string) bool { return a == m.n.Addr() || a == m.n.advertised() })
}

// announce notifies the bootstrap set that the cluster exists, so that its members adopt it
// before the first election.
func (m *membership) announce(ctx context.Context, set []*nodepb.Peer) {
	var wg sync.WaitGroup
	for _, p := range set {
		if p.NodeId != m.n.ident.ID {
			wg.Go(func() { _ = m.discoverAddr(ctx, p.Addr) })
		}
	}
	wg.Wait()
}

// join asks a member to add this node as a learner.
func (m *membership) join(ctx context.Context, through *nodepb.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	var reply nodepb.JoinReply
	if err := m.n.callAddr(ctx, through.Addr, through.NodeId, consensus.MethodJoin, m.joinRequest(), &reply); err != nil {
		if e, ok := errors.AsType[*fsm.Error](err); ok && e.Code == fsm.CodeAlreadyExists {
			return duplicateError(e.Message)
		}
		return err
	}
	m.joined.Store(true)
	m.admitter.Store(reply.LeaderId)
	if m.n.ident.ClusterID() == "" {
		if err := m.n.raft.Admission.Set(datadir.AdmissionRecord{ClusterID: reply.ClusterId, Index: reply.Index, Term: reply.Term}); err != nil {
			m.n.fail(err)
			return err
		}
		m.n.log.Info("joined", "cluster", reply.ClusterId, "leader", reply.LeaderId)
	}
	return m.adopt(reply.ClusterId)
}

func (m *membership) joinRequest() *nodepb.JoinRequest {
	return &nodepb.JoinRequest{
		NodeId: m.n.ident.ID, Addr: m.n.advertised(), MaxVersion: m.n.version(), Zone: m.n.cfg.Zone, Fresh: !m.n.raft.HasState(),
	}
}

// stayConnected rediscovers and rejoins the cluster whenever no leader is known. All addresses
// may have changed, or the node may have been removed.
func (m *membership) stayConnected(ctx context.Context) error {
	m.discover(ctx) // announces this start's address
	wait := joinWaitMin
	for {
		changed := m.n.raft.Changed()
		if m.n.raft.Leader() != "" {
			wait = joinWaitMin
			select {
			case <-changed:
			case <-ctx.Done():
				return nil
			}
			continue
		}
		// Give an election in progress time to finish.
		if syncutil.Sleep(ctx, 2*m.n.cfg.Timing.RaftTimeout+wait/2+rand.N(wait)) != nil {
			return nil
		}
		wait = min(2*wait, joinWaitMax)
		if m.n.raft.Leader() == "" {
			m.discover(ctx)
			m.rejoin(ctx)
		}
	}
}

// rejoin asks the cluster that this node belongs to to add it again.
func (m *membership) rejoin(ctx context.Context) {
	var last error
	for _, p := range m.recent() {
		if p.ClusterId != m.n.ident.ClusterID() || m.n.raft.Leader() != "" || syncutil.IsClosed(m.n.Closing()) {
			continue
		}
		if last = m.join(ctx, p); last == nil {
			return
		}
	}
	m.mu.Lock()
	last = errors.Join(last, m.lastErr)
	m.mu.Unlock()
	m.logLimited("alone", "no leader", "voters", m.n.raft.Voters(), "reached", len(m.recent()), "last_error", errText(last))
}

// handleDiscover serves any caller, whether or not it belongs to a cluster.
func (m *membership) handleDiscover(_ context.Context, peer transport.Identity, q *nodepb.DiscoverRequest) (*nodepb.DiscoverReply, error) {
	if q.Self.GetNodeId() != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s sent a discovery request as node %s", peer.NodeID, q.Self.GetNodeId())
	}
	m.observePeer(q.Self, peer.Boot)
	for _, p := range q.Known {
		m.n.book.Learn(p.NodeId, p.Addr, 0)
	}
	return &nodepb.DiscoverReply{Self: m.self(), Known: m.recent(), AbsentMs: m.absences.Report(time.Now())}, nil
}

// handleJoin adds a node as a learner, or forwards the request to the leader.
func (m *membership) handleJoin(ctx context.Context, peer transport.Identity, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	mine := m.n.ident.ClusterID()
	switch {
	case mine == "":
		return nil, fsm.Errorf(fsm.CodeNotReady, "this node does not belong to a cluster either")
	case !q.Forwarded && q.NodeId != peer.NodeID:
		return nil, fsm.Errorf(fsm.CodePermissionDenied, "node %s sent a join request for node %s", peer.NodeID, q.NodeId)
	}
	if !q.Forwarded {
		q.Boot = peer.Boot
	}
	// A follower checks too: the leader may be an older release, or unable to reach the original.
	if err := m.n.checkPeerID(ctx, transport.Identity{ClusterID: mine, NodeID: q.NodeId, Boot: q.Boot, Addr: q.Addr}); err != nil {
		if e, ok := errors.AsType[*transport.RefusedError](err); ok && e.Refusal == transport.RefusedDuplicateID {
			if m.logLimiter.Allow("duplicate/" + q.NodeId) {
				m.n.log.Warn("join refused: duplicate node ID", "member", q.NodeId, "member_addr", e.Known.Addr, "refused_addr", q.Addr)
			}
			err = fsm.Errorf(fsm.CodeAlreadyExists, "%s", e.Reason)
		}
		return nil, err
	}
	if _, ok := m.n.raft.Serving(); ok {
		return m.admit(ctx, q)
	}
	leader := m.n.raft.Leader()
	if leader == "" || leader == m.n.ident.ID || q.Forwarded {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "no leader is known")
	}
	q.Forwarded = true
	var reply nodepb.JoinReply
	if err := m.n.call(ctx, leader, consensus.MethodJoin, q, &reply); err != nil {
		return nil, err
	}
	return &reply, nil
}

// admit handles a join request on the leader.
func (m *membership) admit(ctx context.Context, q *nodepb.JoinRequest) (*nodepb.JoinReply, error) {
	if host, _, err := net.SplitHostPort(q.Addr); err != nil || isLoopback(host) && !isLoopback(hostOf(m.n.advertised())) {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "node %s advertises %q, which other machines cannot reach: set its advertised address", q.NodeId, q.Addr)
	}
	if q.Fresh && slices.Contains(m.n.raft.Voters(), q.NodeId) {
		if err := m.confirmNotMember(ctx, q); err != nil {
			return nil, err
		}
	}
	if err := m.changeLock.Acquire(ctx, 1); err != nil {
		return nil, fsm.Errorf(fsm.CodeNotReady, "another membership change is in progress: %v", err)
	}
	defer m.changeLock.Release(1)
	term, leads := m.n.raft.Serving()
	if r := m.reconciler.Load(); !leads || r != nil && r.record(m.n.ident.ID).exited {
		// A leader that is about to exit admits no node: if it is the last voter, the new node
		// would belong to a cluster that can never elect another leader.
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "node %s is no longer the leader", m.n.ident.ID)
	}
	if need := m.n.View().Cluster().Version; q.MaxVersion < need {
		return nil, fsm.Errorf(fsm.CodeWrongState, "the cluster is at state version %d, but node %s supports only up to %d: run a newer version", need, q.NodeId, q.MaxVersion)
	}
	var replaced []string
	if q.Fresh {
		replaced = m.n.book.OthersAt(q.Addr, q.NodeId)
	}
	m.n.book.Learn(q.NodeId, q.Addr, q.Boot)
	record := func(c voters.Change) error { return m.n.recordChange(ctx, c) }
	for _, id := range replaced {
		if err := m.n.raft.Replace(ctx, id, q.NodeId, record); err != nil {
			return nil, err
		}
	}
	if err := m.n.raft.AddLearner(ctx, q.NodeId, q.Fresh, record); err != nil {
		return nil, err
	}
	m.changes.Send()
	return &nodepb.JoinReply{ClusterId: m.n.ident.ClusterID(), LeaderId: m.n.ident.ID, Index: m.n.raft.Confirmed.Load(), Term: term}, nil
}

// confirmNotMember checks that a voter that is about to lose its vote still belongs to no
// cluster. A request delayed by a partition may arrive after a later one has been served.
func (m *membership) confirmNotMember(ctx context.Context, q *nodepb.JoinRequest) error {
	var reply nodepb.DiscoverReply
	if err := m.n.callAddr(ctx, q.Addr, q.NodeId, consensus.MethodDiscover, &nodepb.DiscoverRequest{Self: m.self()}, &reply); err != nil {
		return fsm.Errorf(fsm.CodeNotReady, "the leader cannot reach node %s at %s: %v", q.NodeId, q.Addr, err)
	}
	if reply.Self.GetClusterId() != "" {
		return fsm.Errorf(fsm.CodeWrongState, "node %s at %s is already a member", q.NodeId, q.Addr)
	}
	return nil
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}
