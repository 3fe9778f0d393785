package join

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/release"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/advertise"
	"github.com/miwnode/miwnode/node/internal/cluster/gossip"
)

// runAt runs gossip and keeps the node connected until its address changes, and returns the new
// address. Memberlist cannot change the address of a running node.
func (j *Joiner) runAt(ctx context.Context, at advertise.GossipAddress) (advertise.GossipAddress, error) {
	if former := j.discovery.Gossip(); former != nil {
		former.Withdraw()
	}
	g, err := gossip.Start(j.Transport.Load(), gossip.Config{
		ID: j.Ident.ID, Label: at.Cluster, IP: at.IP, Secure: j.access.SecureGossip,
		Report: j.report, Book: j.Book, Failures: &j.gossipFailures, Log: j.Log, Latency: j.Latency,
		Responds: func(ctx context.Context, id string) bool {
			return j.discovery.QueryMember(ctx, id, 2*j.RaftTimeout()) != nil
		},
	}, gossip.Meta{
		Boot: j.Ident.Boot(), Version: j.Version(), Addr: at.Addr, Zone: j.Cfg.Zone, API: j.Cfg.APIAddr, SameUser: j.Cfg.SameUserOnly(),
		AutoRecover: j.Cfg.AutoRecover > 0, Ephemeral: j.Cfg.Ephemeral,
	})
	if err != nil {
		return at, err
	}
	j.discovery.SetGossip(g)
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { _ = g.Rejoin(ctx, j.missing) })
	wg.Go(func() { g.ConfirmDeaths(ctx, j.lookup) })
	wg.Go(func() { j.forwardGossipChanges(ctx, g) })
	wg.Go(func() { j.prune(ctx, g) })
	wg.Go(func() { j.stayConnected(ctx) })
	return j.advertise.NextGossipAddress(ctx, at), nil
}

// report describes this node to its peers. It never blocks.
func (j *Joiner) report() gossip.Report {
	view := j.View()
	age := j.Reader.Age(view) // each keep-alive renews it
	r := gossip.Report{
		Revision: view.Revision(), Release: release.Version(), ClockOffset: j.ClusterClock.Offset().Round(time.Millisecond),
		Current: j.Raft.Leader() != "" && age >= 0 && age <= 2*j.Cfg.Timing.RenewInterval,
	}
	if c := j.access.MostUrgentCertificate(); c != nil {
		r.NotBefore, r.NotAfter = c.NotBefore.Unix(), c.NotAfter.Unix()
	}
	return r
}

// forwardGossipChanges passes gossip's changes on to discovery.Members.Changed, coalescing bursts.
func (j *Joiner) forwardGossipChanges(ctx context.Context, g *gossip.Gossip) {
	for {
		changed := g.Changes.Wait()
		j.discovery.NotifyChanged()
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
func (j *Joiner) missing(ctx context.Context) []string {
	if j.generation.Standing() == lifecycle.Lost {
		return nil
	}
	gossiped := j.discovery.Gossiped()
	var names []string
	alone := true
	for _, s := range j.Raft.Servers() {
		id := string(s.ID)
		if id == j.Ident.ID || gossiped[id].State == "alive" {
			alone = alone && id == j.Ident.ID
			continue
		}
		if addr, err := j.Book.Resolve(id); err == nil {
			names = append(names, addr)
		}
	}
	if alone {
		names = append(names, j.Cfg.Join...)
	}
	addrs := sample(j.lookup(ctx, names...), maxGossipJoins)
	leader := cmp.Or(j.Raft.Leader(), j.discovery.Admitter())
	if addr, err := j.Book.Resolve(leader); err == nil && len(addrs) == maxGossipJoins && gossiped[leader].State != "alive" {
		addrs = j.withoutSelf(append(addrs, j.lookup(ctx, addr)...))
	}
	return addrs
}

// lookup returns the addresses of the names that resolve, apart from this node's.
func (j *Joiner) lookup(ctx context.Context, names ...string) (addrs []string) {
	for _, name := range names {
		found, _ := j.Cfg.Network.Lookup(ctx, name) // a partial answer is enough
		addrs = append(addrs, found...)
	}
	return j.withoutSelf(addrs)
}

// LeaveGossip announces that this node is leaving deliberately.
func (j *Joiner) LeaveGossip() {
	if g := j.discovery.Gossip(); g != nil {
		g.Leave()
	}
}

// StopGossip stops gossip, if it has started.
func (j *Joiner) StopGossip() error {
	if g := j.discovery.Gossip(); g != nil {
		g.Stop()
	}
	return nil
}

// GossipFailures returns the counts of messages that gossip could not send, across its restarts.
func (j *Joiner) GossipFailures() *gossip.SendFailures { return &j.gossipFailures }

// pruneInterval is how often a node records absent members and forgets removed ones.
const pruneInterval = 5 * time.Second

// prune tracks which members are absent, and drops the state of former members.
func (j *Joiner) prune(ctx context.Context, g *gossip.Gossip) {
	select {
	case <-j.Life.CaughtUp(): // until then the configuration may be an old one
	case <-ctx.Done():
	}
	for ; ctx.Err() == nil; _ = syncutil.Sleep(ctx, pruneInterval) {
		run, servers := j.Raft.Instance.Load(), j.Raft.CurrentServers()
		if run == nil || len(servers) == 0 {
			continue
		}
		gossiped, members := g.Members(), make(map[string]bool, len(servers))
		var absent []string
		for _, s := range servers {
			id := string(s.ID)
			members[id] = true
			if gossiped[id].State != "alive" && !j.Responsive(id) {
				absent = append(absent, id)
			}
		}
		j.discovery.Absences().Set(absent, time.Now())
		for _, id := range g.Forget(members) {
			j.Book.Forget(id)
		}
		run.Transport.Forget(servers)
	}
}
