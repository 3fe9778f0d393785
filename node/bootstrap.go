package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// bootstrapTimeout is how long an initiator waits for the commitments of its set.
const bootstrapTimeout = 3 * time.Second

// bootstrapCommitment binds a node without state to one bootstrap set. The node is released
// only by proof that the initiator has permanently abandoned the attempt. The wire protocol
// and the file name call it a promise.
type bootstrapCommitment struct {
	Format    int      `json:"format"`
	ClusterID string   `json:"cluster_id,omitempty"` // empty if there is no commitment
	Initiator string   `json:"asker,omitempty"`      // the only node that may bootstrap this cluster
	Members   []string `json:"members,omitempty"`
	// Version is the newest state version that all members support.
	Version uint32 `json:"version,omitempty"`
	// Abandoned lists the cluster IDs of this node's own failed attempts. They are never
	// bootstrapped.
	Abandoned []string `json:"abandoned,omitempty"`
}

// commitmentStore keeps the commitment in the data directory. The identity file records that
// one exists, so a node that has lost the file is not treated as uncommitted.
type commitmentStore struct {
	dir   *datadir.Dir
	ident *datadir.Identity

	mu      sync.Mutex
	current bootstrapCommitment
}

func openCommitmentStore(f *datadir.Dir, ident *datadir.Identity) (*commitmentStore, error) {
	p := &commitmentStore{dir: f, ident: ident}
	found, err := f.Read(datadir.PromiseFile, &p.current)
	switch {
	case err != nil:
	case found: // a crash may have come before the identity was updated
		err = ident.SetPromised()
	case ident.Promised():
		err = &datadir.Error{Dir: f.Root, Kind: datadir.ErrDamaged, Text: datadir.PromiseFile + " is missing, but this node has committed to a bootstrap set: " +
			"a second commitment could bootstrap two clusters; restore the file or, if no cluster was bootstrapped, start with an empty data directory"}
	}
	return p, err
}

func (p *commitmentStore) get() bootstrapCommitment {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// commit makes a commitment durable; the caller may report it only afterwards. Repeating a
// commitment succeeds. A new one to the same initiator replaces the old one, because by asking
// again the initiator has abandoned it.
func (p *commitmentStore) commit(want bootstrapCommitment) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.current.ClusterID == want.ClusterID:
		return nil
	case p.current.ClusterID != "" && p.current.Initiator != want.Initiator:
		return fmt.Errorf("already committed to the cluster that node %s is bootstrapping", p.current.Initiator)
	}
	want.Abandoned = p.current.Abandoned
	return p.set(want)
}

// abandon permanently gives up an attempt that this node initiated.
func (p *commitmentStore) abandon(clusterID string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.ClusterID != clusterID {
		return nil
	}
	return p.set(bootstrapCommitment{Abandoned: append(slices.Clone(p.current.Abandoned), clusterID)})
}

// release drops the commitment if its initiator has abandoned the attempt.
func (p *commitmentStore) release(initiator string, abandoned []string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current.Initiator != initiator || p.current.ClusterID == "" || !slices.Contains(abandoned, p.current.ClusterID) {
		return nil
	}
	return p.set(bootstrapCommitment{Abandoned: p.current.Abandoned})
}

func (p *commitmentStore) set(c bootstrapCommitment) error {
	c.Format = datadir.Format
	if err := p.dir.Write(datadir.PromiseFile, c); err != nil {
		return err
	}
	if err := p.ident.SetPromised(); err != nil {
		return err
	}
	p.current = c
	return nil
}

// bootstrapSet selects the initial members of a cluster: the n smallest IDs among the nodes
// that see each other and expect n. It returns nil if there are too few, if one of them is
// committed elsewhere, or if a peer already belongs to a cluster.
func bootstrapSet(self *nodepb.Peer, peers []*nodepb.Peer, n int) []*nodepb.Peer {
	if n < 1 {
		return nil
	}
	set := []*nodepb.Peer{self}
	for _, p := range peers {
		if p.ClusterId != "" {
			return nil // a cluster exists: join it
		}
		if int(p.Expect) == n && p.NodeId != self.NodeId {
			set = append(set, p)
		}
	}
	if len(set) < n {
		return nil
	}
	slices.SortFunc(set, func(a, b *nodepb.Peer) int { return strings.Compare(a.NodeId, b.NodeId) })
	set = set[:n]
	for _, p := range set {
		if p.PromisedTo != "" && p.PromisedTo != self.PromisedTo {
			return nil
		}
	}
	return set
}

// commonPeerVersion returns the newest state version that all peers support. A new cluster
// starts at a version that every initial member can apply.
func commonPeerVersion(peers []*nodepb.Peer) uint32 {
	version := fsm.Version
	for _, p := range peers {
		version = min(version, max(1, p.MaxVersion))
	}
	return version
}

// nextBootstrapSet returns the set with which this node should bootstrap now, or nil. An
// attempt in progress continues with the same set. After bootstrapTimeout it is abandoned,
// which releases the nodes that committed to it.
func (m *membership) nextBootstrapSet(peers []*nodepb.Peer) ([]*nodepb.Peer, error) {
	self, current := m.self(), m.commitments.get()
	if current.ClusterID == "" {
		m.attemptStart = time.Time{}
		if set := bootstrapSet(self, peers, m.n.cfg.BootstrapExpect); set != nil && set[0].NodeId == self.NodeId {
			return set, nil
		}
		return nil, nil
	}
	if current.Initiator != self.NodeId {
		m.logLimited("bound", "committed to a bootstrap set; waiting for its initiator", "founder", current.Initiator, "members", current.Members)
		return nil, nil
	}
	if m.attemptStart.IsZero() {
		m.attemptStart = time.Now()
	}
	if time.Since(m.attemptStart) > bootstrapTimeout {
		m.n.log.Info("bootstrap abandoned: not all members committed in time", "members", current.Members)
		return nil, m.commitments.abandon(current.ClusterID)
	}
	var set []*nodepb.Peer
	for _, id := range current.Members {
		i := slices.IndexFunc(peers, func(p *nodepb.Peer) bool { return p.NodeId == id })
		switch {
		case id == self.NodeId:
			set = append(set, self)
		case i < 0:
			return nil, nil
		default:
			set = append(set, peers[i])
		}
	}
	return set, nil
}

// checkNoCluster queries every address that the join names resolve to once more, and waits for
// all of them. New replicas must not bootstrap beside old ones that they cannot reach, so each
// address must respond if the node is ephemeral, has seen a cluster, or finds more replicas
// under one name than it expects. Otherwise Join may list addresses that are not up yet.
func (m *membership) checkNoCluster(ctx context.Context) error {
	addrs, widest, err := m.resolveJoin(ctx)
	errs := make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { errs[i] = m.discoverAddr(ctx, addr) })
	}
	wg.Wait()
	if slices.ContainsFunc(m.recent(), func(p *nodepb.Peer) bool { return p.ClusterId != "" }) {
		return errors.New("a cluster exists")
	}
	strict := m.n.cfg.Ephemeral || m.sawCluster.Load() || widest > m.n.cfg.BootstrapExpect
	if err := cmp.Or(err, cmp.Or(errs...)); err != nil && strict {
		return fmt.Errorf("it bootstraps only when every join address has responded that it has no cluster: %w", err)
	}
	return m.n.wrongSecret()
}

// bootstrapCluster collects the commitments of the set and creates the cluster. It returns
// false if the caller must retry or join another cluster.
func (m *membership) bootstrapCluster(ctx context.Context, set []*nodepb.Peer) (bool, error) {
	want := bootstrapCommitment{Initiator: m.n.ident.ID}
	for _, p := range set {
		want.Members = append(want.Members, p.NodeId)
	}
	want.Version = commonPeerVersion(set)
	// An interrupted attempt resumes with the same cluster ID and version.
	if current := m.commitments.get(); current.Initiator == want.Initiator && slices.Equal(current.Members, want.Members) {
		want.ClusterID, want.Version = current.ClusterID, current.Version
	} else if current.Initiator == want.Initiator {
		if err := m.commitments.abandon(current.ClusterID); err != nil {
			return false, err
		}
	}
	if want.ClusterID == "" {
		want.ClusterID = newClusterID()
	}
	if err := m.commitments.commit(want); err != nil {
		return false, nil // another initiator was first
	}
	if len(set) > 1 {
		if given, err := m.collectCommitments(ctx, want, set); !given || err != nil {
			return false, err
		}
	}
	if err := m.writeFirstConfiguration(ctx, want.Members); err != nil {
		return false, err
	}
	m.n.log.Info("cluster bootstrapped", "cluster", want.ClusterID, "members", want.Members)
	if err := m.adopt(want.ClusterID); err != nil {
		return false, err
	}
	m.announce(ctx, set)
	m.n.raft.Campaign(ctx, m.n.raft.Term())
	return true, nil
}

// collectCommitments requests a commitment from every other member of the set. A single
// refusal abandons the attempt permanently.
func (m *membership) collectCommitments(ctx context.Context, want bootstrapCommitment, set []*nodepb.Peer) (bool, error) {
	type response struct {
		peer  *nodepb.Peer
		reply *nodepb.PromiseReply
		err   error
	}
	responses := make(chan response, len(set))
	sent := 0
	for _, p := range set {
		if p.NodeId == m.n.ident.ID {
			continue
		}
		sent++
		go func() {
			ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
			defer cancel()
			reply := &nodepb.PromiseReply{}
			err := m.n.callAddr(ctx, p.Addr, p.NodeId, consensus.MethodPromise, &nodepb.PromiseRequest{ClusterId: want.ClusterID, Members: set}, reply)
			responses <- response{p, reply, err}
		}()
	}
	given, refused := true, false
	for range sent {
		a := <-responses
		switch {
		case a.err != nil:
			given = false
			m.logLimited("promise/"+a.peer.NodeId, "no bootstrap commitment yet", "from", a.peer.NodeId, "err", a.err)
		case !a.reply.Given:
			given, refused = false, true
			m.logLimited("promise/"+a.peer.NodeId, "bootstrap commitment refused", "from", a.peer.NodeId, "why", a.reply.Reason)
		}
	}
	if refused {
		return false, m.commitments.abandon(want.ClusterID)
	}
	return given, nil
}

// writeFirstConfiguration writes raft's initial configuration, unless an interrupted attempt
// already did.
func (m *membership) writeFirstConfiguration(ctx context.Context, members []string) error {
	run := m.n.raft.Instance.Load()
	if run == nil {
		return errors.New("raft is not running")
	}
	var cfg raft.Configuration
	for i, id := range members {
		s := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
		if i >= m.n.cfg.Voters {
			s.Suffrage = raft.Nonvoter
		}
		cfg.Servers = append(cfg.Servers, s)
	}
	if err := m.n.raft.UndoPartialBootstrap(); err != nil {
		return err
	}
	err := run.Wait(ctx, run.Raft.BootstrapCluster(cfg))
	if errors.Is(err, raft.ErrCantBootstrap) {
		return nil // already written
	}
	return err
}

// handlePromise serves an initiator's request for a commitment.
func (m *membership) handlePromise(_ context.Context, peer transport.Identity, q *nodepb.PromiseRequest) (*nodepb.PromiseReply, error) {
	refuse := func(format string, args ...any) (*nodepb.PromiseReply, error) {
		return &nodepb.PromiseReply{Reason: fmt.Sprintf(format, args...)}, nil
	}
	if mine := m.n.ident.ClusterID(); mine != "" {
		if mine == q.ClusterId {
			return &nodepb.PromiseReply{Given: true}, nil
		}
		return refuse("belongs to cluster %s", mine)
	}
	if m.n.raft.HasState() {
		return refuse("already has raft state")
	}
	want := bootstrapCommitment{ClusterID: q.ClusterId, Initiator: peer.NodeID, Version: commonPeerVersion(q.Members)}
	inSet := false
	for _, p := range q.Members {
		want.Members = append(want.Members, p.NodeId)
		inSet = inSet || p.NodeId == m.n.ident.ID
	}
	switch expect := m.n.cfg.BootstrapExpect; {
	case q.ClusterId == "" || !inSet || want.Members[0] != peer.NodeID || !slices.IsSorted(want.Members):
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "invalid bootstrap set: it must be sorted, start with %s and include this node", peer.NodeID)
	case len(want.Members) != expect:
		return refuse("expects %d nodes, not %d", expect, len(want.Members))
	}
	if err := m.commitments.commit(want); err != nil {
		return refuse("%v", err)
	}
	return &nodepb.PromiseReply{Given: true}, nil
}

// noteOtherCluster records a refused peer of an unrelated cluster.
func (n *Node) noteOtherCluster(peer transport.Identity) {
	n.conflict.otherCluster.Store(&peer)
	for _, warning := range n.otherClusterWarnings() {
		if n.members.logLimiter.Allow("other cluster") {
			n.log.Error(warning)
		}
	}
}

// otherClusterWarnings reports replicas that were meant to form one cluster but have formed
// several, usually because each was first started without join addresses. A cluster that has
// its expected size is not suspected: it may have met a stranger at a reused address.
func (n *Node) otherClusterWarnings() []string {
	peer := n.conflict.otherCluster.Load()
	if peer == nil {
		return nil
	}
	members := len(n.raft.Servers())
	if members == 0 || members >= n.cfg.BootstrapExpect {
		return nil
	}
	return []string{fmt.Sprintf("this cluster has %d of %d expected members, and node %s at %s belongs to another one; each cluster runs the same work: "+
		"keep one, and restart the nodes of the others with empty data directories", members, n.cfg.BootstrapExpect, peer.NodeID, peer.Addr)}
}
