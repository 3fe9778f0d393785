// Package join gets a node into a cluster, keeps it connected, and admits others.
package join

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/internal/base/loglimit"
	"github.com/miwnode/miwnode/internal/base/release"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/access"
	"github.com/miwnode/miwnode/node/internal/cluster/advertise"
	"github.com/miwnode/miwnode/node/internal/cluster/bootstrap"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/cluster/gossip"
	"github.com/miwnode/miwnode/node/internal/cluster/reconcile"
	"github.com/miwnode/miwnode/node/internal/cluster/upgrade"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/health"
	"github.com/miwnode/miwnode/node/internal/recovery/autorecover"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
)

// Joiner is the part of a node that this package owns.
type Joiner struct {
	*core.Core
	Discovery   *discovery.Members
	Access      *access.Keys
	Advertise   *advertise.Watcher
	Health      *health.Monitor
	Reconcile   *reconcile.Leader
	Upgrade     *upgrade.Upgrader
	Generation  *generation.State
	Rivals      *rivals.Monitor
	Autorecover *autorecover.Recoverer
	Up          Callbacks

	conflict       idConflict
	joinBegan      time.Time                    // owned by joinOrBootstrap
	loneWait       autorecover.Timer            // likewise
	Rollout        atomic.Pointer[FirstRollout] // never nil
	staying        context.Context              // cancelled by stopJoining
	stopStaying    context.CancelFunc
	mu             sync.Mutex
	lastErr        error // why the last round found nothing
	blocked        error // why the last join or bootstrap did not go ahead
	refusal        error // why the cluster does not take this node back
	stranger       sighting
	described      uint64        // the sequence number of this node's latest description
	wake           chan struct{} // one slot: a peer is new or has changed
	discovering    sync.WaitGroup
	GossipFailures gossip.SendFailures
}

// Callbacks are the calls into components above this one.
type Callbacks struct {
	WhyNoLeader func() (string, errdetail.Reason)
}

// Open prepares the node to join.
func (m *Joiner) Open(p *bootstrap.Store) {
	m.Generation.Commitments, m.LogLimiter, m.Reconcile.ChangeLock = p, &loglimit.Limiter{Interval: logInterval}, semaphore.NewWeighted(1)
	m.Discovery.Resolver = discovery.Resolver{Network: m.Cfg.Network, Names: m.Cfg.Join}
	m.wake, m.Discovery.JoinDone = make(chan struct{}, 1), make(chan struct{})
	m.staying, m.stopStaying = context.WithCancel(context.Background())
	m.Rollout.Store(&FirstRollout{})
}

// Run gets the node into a cluster, starts gossip and keeps the node connected.
func (m *Joiner) Run(ctx context.Context) error {
	defer m.discovering.Wait()
	defer m.stopStaying()
	defer context.AfterFunc(ctx, m.stopStaying)()
	m.discovering.Go(func() { m.watchFirstRollout(m.staying) })
	err := m.joinOrBootstrap(ctx)
	close(m.Discovery.JoinDone)
	if err != nil && ctx.Err() == nil {
		return err
	}
	if err != nil || m.Ident.ClusterID() == "" || m.Generation.Standing() == lifecycle.Lost {
		<-ctx.Done()
		return nil
	}
	for at := m.Advertise.NextGossipAddress(ctx, advertise.GossipAddress{}); err == nil && ctx.Err() == nil; {
		at, err = m.runAt(ctx, at)
	}
	return err
}

// runAt runs gossip and keeps the node connected until its address changes, and returns the new
// address. Memberlist cannot change the address of a running node.
func (m *Joiner) runAt(ctx context.Context, at advertise.GossipAddress) (advertise.GossipAddress, error) {
	if former := m.Discovery.StartedGossip(); former != nil {
		former.Withdraw()
	}
	g, err := gossip.Start(m.Trans.Load(), gossip.Config{
		ID: m.Ident.ID, Label: at.Cluster, IP: at.Ip, Secure: m.Access.SecureGossip,
		Report: m.report, Book: m.Book, Failures: &m.GossipFailures, Log: m.Log, Latency: m.Latency,
		Responds: func(ctx context.Context, id string) bool {
			return m.Discovery.QueryMember(ctx, id, 2*m.RaftTimeout()) != nil
		},
	}, gossip.Meta{
		Boot: m.Ident.Boot(), Version: m.Version(), Addr: at.Addr, Zone: m.Cfg.Zone, API: m.Cfg.APIAddr, SameUser: m.Cfg.SameUserOnly(),
		AutoRecover: m.Cfg.AutoRecover > 0,
	})
	if err != nil {
		return at, err
	}
	m.Discovery.Gossip.Store(g)
	m.Discovery.Changes.Send()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { _ = g.Rejoin(ctx, m.missing) })
	wg.Go(func() { g.ConfirmDeaths(ctx, m.lookup) })
	wg.Go(func() { m.forwardGossipChanges(ctx, g) })
	wg.Go(func() { m.prune(ctx, g) })
	wg.Go(func() { m.stayConnected(ctx) })
	return m.Advertise.NextGossipAddress(ctx, at), nil
}

// forwardGossipChanges passes gossip's changes on to m.changes, coalescing bursts.
func (m *Joiner) forwardGossipChanges(ctx context.Context, g *gossip.Gossip) {
	for {
		changed := g.Changes.Wait()
		m.Discovery.Changes.Send()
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
func (m *Joiner) missing(ctx context.Context) []string {
	if m.Generation.Standing() == lifecycle.Lost {
		return nil
	}
	gossiped := m.Discovery.Gossiped()
	var names []string
	alone := true
	for _, s := range m.Raft.Servers() {
		id := string(s.ID)
		if id == m.Ident.ID || gossiped[id].State == "alive" {
			alone = alone && id == m.Ident.ID
			continue
		}
		if addr, err := m.Book.Resolve(id); err == nil {
			names = append(names, addr)
		}
	}
	if alone {
		names = append(names, m.Cfg.Join...)
	}
	addrs := sample(m.lookup(ctx, names...), maxGossipJoins)
	admitter, _ := m.Discovery.Admitter.Load().(string)
	leader := cmp.Or(m.Raft.Leader(), admitter)
	if addr, err := m.Book.Resolve(leader); err == nil && len(addrs) == maxGossipJoins && gossiped[leader].State != "alive" {
		addrs = m.withoutSelf(append(addrs, m.lookup(ctx, addr)...))
	}
	return addrs
}

// lookup returns the addresses of the names that resolve, apart from this node's.
func (m *Joiner) lookup(ctx context.Context, names ...string) (addrs []string) {
	for _, name := range names {
		found, _ := m.Cfg.Network.Lookup(ctx, name) // a partial answer is enough
		addrs = append(addrs, found...)
	}
	return m.withoutSelf(addrs)
}

// LeaveGossip announces that this node is leaving deliberately.
func (m *Joiner) LeaveGossip() {
	if g := m.Discovery.StartedGossip(); g != nil {
		g.Leave()
	}
}

func (m *Joiner) StopGossip() error {
	if g := m.Discovery.StartedGossip(); g != nil {
		g.Stop()
	}
	return nil
}

// pruneInterval is how often a node records absent members and forgets removed ones.
const pruneInterval = 5 * time.Second

// prune tracks which members are absent, and drops the state of former members.
func (m *Joiner) prune(ctx context.Context, g *gossip.Gossip) {
	select {
	case <-m.Life.CaughtUp(): // until then the configuration may be an old one
	case <-ctx.Done():
	}
	for ; ctx.Err() == nil; _ = syncutil.Sleep(ctx, pruneInterval) {
		run, servers := m.Raft.Instance.Load(), m.Raft.CurrentServers()
		if run == nil || len(servers) == 0 {
			continue
		}
		gossiped, members := g.Members(), make(map[string]bool, len(servers))
		var absent []string
		for _, s := range servers {
			id := string(s.ID)
			members[id] = true
			if gossiped[id].State != "alive" && !m.Responsive(id) {
				absent = append(absent, id)
			}
		}
		m.Discovery.Absences.Set(absent, time.Now())
		for _, id := range g.Forget(members) {
			m.Book.Forget(id)
		}
		run.Transport.Forget(servers)
	}
}

// report describes this node to its peers. It never blocks.
func (n *Joiner) report() gossip.Report {
	view := n.View()
	age := n.Reader.Age(view) // each keep-alive renews it
	r := gossip.Report{
		Revision: view.Revision(), Release: release.Version(), ClockOffset: n.ClusterClock.Offset().Round(time.Millisecond),
		Current: n.Raft.Leader() != "" && age >= 0 && age <= 2*n.Cfg.Timing.RenewInterval,
	}
	if c := access.MostUrgent(n.Access.Certificates()); c != nil {
		r.NotBefore, r.NotAfter = c.NotBefore.Unix(), c.NotAfter.Unix()
	}
	return r
}
