package node

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/bootstrap"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/gossip"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/voters"
)

// membership gets the node into a cluster, and reconnects it when it has lost contact. Until
// the node belongs to a cluster it uses only RPC, not gossip.
type membership struct {
	n           *Node
	joinBegan   time.Time         // owned by joinOrBootstrap
	loneWait    autorecover.Timer // likewise
	commitments *bootstrap.Store
	logLimiter  *loglimit.Limiter
	// changeLock is held by the leader while it changes the members or raises the state
	// version, because each depends on the other.
	changeLock *semaphore.Weighted
	reconciler atomic.Pointer[reconciler] // nil unless this node leads
	absences   voters.Absences
	admitter   atomic.Value // ID of the leader that admitted the node during this start
	sawCluster atomic.Bool  // a peer has reported that it belongs to a cluster
	resolver   discovery.Resolver
	seen       discovery.Peers

	rollout atomic.Pointer[firstRollout] // never nil

	staying     context.Context // cancelled by stopJoining
	stopStaying context.CancelFunc
	joinDone    chan struct{} // closed once the node belongs to a cluster, or never will

	mu      sync.Mutex
	lastErr error          // why the last round found nothing
	blocked error          // why the last join or bootstrap did not go ahead
	refusal error          // why the cluster does not take this node back
	gossip  *gossip.Gossip // nil until the node belongs to a cluster

	stranger  sighting
	described uint64 // the sequence number of this node's latest description

	wake        chan struct{} // one slot: a peer is new or has changed
	discovering sync.WaitGroup
	changes     syncutil.Broadcast
}

func newMembership(n *Node, p *bootstrap.Store) *membership {
	m := &membership{
		n: n, commitments: p, logLimiter: &loglimit.Limiter{Interval: logInterval}, changeLock: semaphore.NewWeighted(1),
		resolver: discovery.Resolver{Network: n.cfg.Network, Names: n.cfg.Join},
		wake:     make(chan struct{}, 1), joinDone: make(chan struct{}),
	}
	m.staying, m.stopStaying = context.WithCancel(context.Background())
	m.rollout.Store(&firstRollout{})
	return m
}

// run gets the node into a cluster, starts gossip and keeps the node connected.
func (m *membership) run(ctx context.Context) error {
	defer m.discovering.Wait()
	defer m.stopStaying()
	defer context.AfterFunc(ctx, m.stopStaying)()
	m.discovering.Go(func() { m.watchFirstRollout(m.staying) })
	n, err := m.n, m.joinOrBootstrap(ctx)
	close(m.joinDone)
	if err != nil && ctx.Err() == nil {
		return err
	}
	if err != nil || n.ident.ClusterID() == "" || n.standing() == lifecycle.Lost {
		<-ctx.Done()
		return nil
	}
	for at := n.nextGossipAddress(ctx, gossipAddress{}); err == nil && ctx.Err() == nil; {
		at, err = m.runAt(ctx, at)
	}
	return err
}

// runAt runs gossip and keeps the node connected until its address changes, and returns the new
// address. Memberlist cannot change the address of a running node.
func (m *membership) runAt(ctx context.Context, at gossipAddress) (gossipAddress, error) {
	n := m.n
	if former := m.startedGossip(); former != nil {
		former.Withdraw()
	}
	g, err := gossip.Start(n.trans.Load(), gossip.Config{
		ID: n.ident.ID, Label: at.cluster, IP: at.ip, Secure: n.secureGossip,
		Report: n.report, Book: n.book, Failures: &n.metrics.gossipFailures, Log: n.log, Latency: n.latency,
		Responds: func(ctx context.Context, id string) bool { return n.queryMember(ctx, id, 2*n.raftTimeout()) != nil },
	}, gossip.Meta{
		Boot: n.ident.Boot(), Version: n.version(), Addr: at.addr, Zone: n.cfg.Zone, API: n.cfg.APIAddr, SameUser: n.cfg.sameUserOnly(),
		AutoRecover: n.cfg.AutoRecover > 0,
	})
	if err != nil {
		return at, err
	}
	m.mu.Lock()
	m.gossip = g
	m.mu.Unlock()
	m.changes.Send()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { _ = g.Rejoin(ctx, m.missing) })
	wg.Go(func() { g.ConfirmDeaths(ctx, m.lookup) })
	wg.Go(func() { m.forwardGossipChanges(ctx, g) })
	wg.Go(func() { m.prune(ctx, g) })
	wg.Go(func() { m.stayConnected(ctx) })
	return n.nextGossipAddress(ctx, at), nil
}

// forwardGossipChanges passes gossip's changes on to m.changes, coalescing bursts.
func (m *membership) forwardGossipChanges(ctx context.Context, g *gossip.Gossip) {
	for {
		changed := g.Changes.Wait()
		m.changes.Send()
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// maxGossipJoins limits the random nodes that gossip contacts in one round. Each exchange carries the
// whole list of members, so one that succeeds finds the others too.
const maxGossipJoins = 4

// missing returns the addresses of some members that gossip does not report as alive. It
// includes the leader if that is among them: the leader needs this node's zone and version.
func (m *membership) missing(ctx context.Context) []string {
	if m.n.standing() == lifecycle.Lost {
		return nil
	}
	gossiped := m.gossiped()
	var names []string
	alone := true
	for _, s := range m.n.raft.Servers() {
		id := string(s.ID)
		if id == m.n.ident.ID || gossiped[id].State == "alive" {
			alone = alone && id == m.n.ident.ID
			continue
		}
		if addr, err := m.n.book.Resolve(id); err == nil {
			names = append(names, addr)
		}
	}
	if alone {
		names = append(names, m.n.cfg.Join...)
	}
	addrs := sample(m.lookup(ctx, names...), maxGossipJoins)
	admitter, _ := m.admitter.Load().(string)
	leader := cmp.Or(m.n.raft.Leader(), admitter)
	if addr, err := m.n.book.Resolve(leader); err == nil && len(addrs) == maxGossipJoins && gossiped[leader].State != "alive" {
		addrs = m.withoutSelf(append(addrs, m.lookup(ctx, addr)...))
	}
	return addrs
}

// lookup returns the addresses of the names that resolve, apart from this node's.
func (m *membership) lookup(ctx context.Context, names ...string) (addrs []string) {
	for _, name := range names {
		found, _ := m.n.cfg.Network.Lookup(ctx, name) // a partial answer is enough
		addrs = append(addrs, found...)
	}
	return m.withoutSelf(addrs)
}

// leaveGossip announces that this node is leaving deliberately.
func (m *membership) leaveGossip() {
	if g := m.startedGossip(); g != nil {
		g.Leave()
	}
}

func (m *membership) stopGossip() error {
	if g := m.startedGossip(); g != nil {
		g.Stop()
	}
	return nil
}

// changed returns a channel that is closed at the next change of the members or their
// metadata.
func (m *membership) changed() <-chan struct{} { return m.changes.Wait() }

// joined reports whether the node has joined during this start.
func (m *membership) joined() bool { return m.admitter.Load() != nil }

// peers returns what gossip knows of the other members, by ID. It is the zero value for a member
// that gossip has not heard of.
func (m *membership) peers() map[string]gossip.Member {
	gossiped, peers := m.gossiped(), make(map[string]gossip.Member)
	for _, s := range m.n.raft.Servers() {
		if id := string(s.ID); id != m.n.ident.ID {
			peers[id] = gossiped[id]
		}
	}
	return peers
}

// gossiped returns the members that gossip knows, or nil before gossip starts.
func (m *membership) gossiped() map[string]gossip.Member {
	if g := m.startedGossip(); g != nil {
		return g.Members()
	}
	return nil
}

// statuses returns what the members have reported, or nil before gossip starts.
func (m *membership) statuses() map[string]gossip.Status {
	if g := m.startedGossip(); g != nil {
		return g.Statuses()
	}
	return nil
}

// startedGossip returns nil before gossip starts.
func (m *membership) startedGossip() *gossip.Gossip {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.gossip
}

// pruneInterval is how often a node records absent members and forgets removed ones.
const pruneInterval = 5 * time.Second

// prune tracks which members are absent, and drops the state of former members.
func (m *membership) prune(ctx context.Context, g *gossip.Gossip) {
	select {
	case <-m.n.life.CaughtUp(): // until then the configuration may be an old one
	case <-ctx.Done():
	}
	for ; ctx.Err() == nil; _ = syncutil.Sleep(ctx, pruneInterval) {
		run, servers := m.n.raft.Instance.Load(), m.n.raft.CurrentServers()
		if run == nil || len(servers) == 0 {
			continue
		}
		gossiped, members := g.Members(), make(map[string]bool, len(servers))
		var absent []string
		for _, s := range servers {
			id := string(s.ID)
			members[id] = true
			if gossiped[id].State != "alive" && !m.n.responsive(id) {
				absent = append(absent, id)
			}
		}
		m.absences.Set(absent, time.Now())
		for _, id := range g.Forget(members) {
			m.n.book.Forget(id)
		}
		run.Transport.Forget(servers)
	}
}
