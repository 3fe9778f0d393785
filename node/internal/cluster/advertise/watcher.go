package advertise

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/platform/loopback"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
)

// Watcher is the part of a node that this package owns.
type Watcher struct {
	*core.Core
	Discovery *discovery.Members

	Address addressState
}

const (
	addressInterval = time.Second      // between checks of the machine's addresses
	nameInterval    = 10 * time.Second // between lookups of the advertised name
	replacementWait = 10 * time.Second // for a leader at an address that replaces a lost one
)

// addressState is what the node knows about its own address.
type addressState struct {
	Changes syncutil.Broadcast

	checking   sync.Mutex // held by checkAddress
	wasLocal   bool       // the machine has had the advertised address, so there is no NAT
	replaced   netip.Addr // the former address, until a leader is heard at the new one
	replacedAt time.Time

	mu   sync.Mutex
	lost error // nil unless the machine has lost the address
}

// ChooseAddress returns the best address that the certificate of node id allows, or the zero address.
func ChooseAddress(c core.Settings, r Routes, id string, current netip.Addr) netip.Addr {
	return r.Choose(current, func(ip netip.Addr) bool {
		return c.TLS == nil || !c.ChoosesAddress() || c.TLS.CheckName(id, ip.String()) == nil
	})
}

// routes inspects the routes to the peers that are known so far.
func (n *Watcher) routes() Routes {
	peers := n.Book.Addrs(n.Ident.ID)
	for _, p := range n.Discovery.Seen.Recent() {
		peers = append(peers, p.Addr)
	}
	return Inspect(n.Cfg.Network, slices.Concat(n.Cfg.Join, n.Discovery.Resolver.Last().Addrs), peers)
}

// FirstAddress returns the address to advertise at the start, or "" for the transport's default.
// It waits for DNS only as a last resort, because checkAddress corrects the choice.
// awaitRoute reports that the machine has no known address, but a route to a join address may appear.
func (n *Watcher) FirstAddress(ctx context.Context) (addr string, awaitRoute bool) {
	if !n.Cfg.ChoosesAddress() {
		return n.Cfg.Advertise, false
	}
	r := n.routes()
	if len(r.Local) == 0 {
		n.Discovery.ResolveJoin(ctx)
		r = n.routes()
	}
	if ip := ChooseAddress(n.Cfg, r, n.Ident.ID, netip.Addr{}); ip.IsValid() {
		return ip.String(), false
	}
	return "", len(r.Local) == 0 && len(n.Cfg.Join) > 0
}

// WatchAddress follows the changes of the machine's addresses.
func (n *Watcher) WatchAddress(ctx context.Context) error {
	for ; ctx.Err() == nil && !loopback.IsHost(core.HostOf(n.Cfg.Bind)); _ = syncutil.Sleep(ctx, addressInterval) {
		n.CheckAddress()
	}
	<-ctx.Done()
	return nil
}

// CheckAddress changes the advertised address if the node may choose it and a better one exists.
// It also records whether the address is lost.
func (n *Watcher) CheckAddress() {
	s := &n.Address
	s.checking.Lock()
	defer s.checking.Unlock()
	var lost error
	if n.Cfg.ChoosesAddress() {
		lost = n.followRoutes()
	} else {
		lost = n.checkFixedAddress()
	}
	s.mu.Lock()
	before := s.lost
	s.lost = lost
	s.mu.Unlock()
	if lost != nil && before == nil {
		n.Log.Warn("peers cannot reach this node", "err", lost)
	} else if lost == nil && before != nil {
		n.Log.Info("the node has an address again", "addr", n.Advertised())
	}
}

// followRoutes advertises the address that leads to the peers. It fails if there is none to
// replace a lost one.
func (n *Watcher) followRoutes() error {
	former, r := n.Advertised(), n.routes()
	current := IP(former)
	next := ChooseAddress(n.Cfg, r, n.Ident.ID, current)
	// While an interface is down, the address of another one is of no use unless it leads to a peer.
	stranded := r.Peers[next] == 0 && !slices.Contains(r.Listed, next) && len(n.Raft.Servers()) > 1
	if next.IsValid() && next != current && !stranded && n.Trans.Load().SetAdvertiseHost(next.String()) == nil {
		n.Book.Learn(n.Ident.ID, n.Advertised(), n.Ident.Boot())
		n.Log.Info("advertised address changed", "addr", n.Advertised(), "former", former)
		n.Address.Changes.Send()
		n.Address.replaced, n.Address.replacedAt = current, time.Now()
		return nil
	}
	switch {
	case !r.Lacks(current):
		return n.checkReplacement(r)
	case !next.IsValid() && len(r.Local) > 0:
		return lostAddress("advertised", current, "restart the node with a certificate for its new address")
	}
	return lostAddress("advertised", current, "give the machine another one that has a route to the peers")
}

// checkReplacement fails if the node has heard no leader since it replaced a lost address. A
// default route seems to lead to every peer, even from another network.
func (n *Watcher) checkReplacement(r Routes) error {
	s := &n.Address
	if !r.Lacks(s.replaced) || time.Since(s.replacedAt) < replacementWait {
		return nil
	}
	if len(n.Raft.Servers()) <= 1 || n.Raft.LeaderlessFor() < replacementWait/2 {
		s.replaced = netip.Addr{}
		return nil
	}
	return lostAddress("advertised", s.replaced, "let the peers reach the node at "+n.Advertised())
}

// checkFixedAddress returns an error if the machine has lost an address that the settings name.
func (n *Watcher) checkFixedAddress() error {
	bound, advertised := IP(n.Addr()), IP(n.Advertised())
	if bound.IsLoopback() {
		if n.Cfg.Advertise == "" && !loopback.IsHost(core.HostOf(n.Cfg.Bind)) && n.Ident.ClusterID() == "" && len(n.routes().Peers) > 0 {
			n.Fail(fmt.Errorf("the bind address %s resolves to %s on this machine, which peers on other machines cannot reach: "+
				"remove the name from --bind (node.Config.Bind), and give it to --advertise (node.Config.Advertise)", n.Cfg.Bind, bound))
		}
		return nil
	}
	kind, ip, setting := "bound", bound, "--bind (node.Config.Bind)"
	if n.Cfg.BindsAll() {
		kind, ip, setting = "advertised", advertised, "--advertise (node.Config.Advertise)"
	}
	r := Inspect(n.Cfg.Network, nil, nil)
	if n.Address.wasLocal = n.Address.wasLocal || slices.Contains(r.Local, ip); n.Address.wasLocal && r.Lacks(ip) {
		return lostAddress(kind, ip, "restart the node with another "+setting)
	}
	return nil
}

func lostAddress(kind string, ip netip.Addr, remedy string) error {
	return fmt.Errorf("this machine no longer has the %s address %s: restore it, or %s", kind, ip, remedy)
}

// AddressErr returns nil unless the machine has lost the node's address.
func (n *Watcher) AddressErr() error {
	n.Address.mu.Lock()
	defer n.Address.mu.Unlock()
	return n.Address.lost
}

// NetworkWarnings describes what keeps peers from reaching this node.
func (n *Watcher) NetworkWarnings() (all []string) {
	if err := n.AddressErr(); err != nil {
		all = append(all, err.Error())
	}
	if g := n.Discovery.StartedGossip(); g != nil {
		all = append(all, g.Warnings()...)
	}
	return all
}

// GossipAddress is the advertised address, and the IP address that gossip spreads for it.
// Gossip is also bound to one cluster ID.
type GossipAddress struct {
	Addr    string
	Ip      netip.Addr
	Cluster string
}

// NextGossipAddress waits until the address for gossip differs from current, or ctx is done.
func (n *Watcher) NextGossipAddress(ctx context.Context, current GossipAddress) GossipAddress {
	for {
		changed, addr := n.Address.Changes.Wait(), n.Advertised()
		next := GossipAddress{addr, IP(addr), n.Ident.ClusterID()}
		var again <-chan time.Time
		if !next.Ip.IsValid() {
			next.Ip, again = n.resolveForGossip(ctx, current.Ip), time.After(nameInterval)
		}
		if next != current && next.Ip.IsValid() {
			return next
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return current
		}
	}
}

// resolveForGossip returns the IP address that stands for the advertised name in gossip.
func (n *Watcher) resolveForGossip(ctx context.Context, current netip.Addr) netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, nameInterval)
	defer cancel()
	found, _ := n.Cfg.Network.Lookup(ctx, n.Advertised()) // a partial answer is enough
	own := IP(n.Addr())
	if n.Cfg.BindsAll() {
		own = cmp.Or(ChooseAddress(n.Cfg, n.routes(), n.Ident.ID, current), current)
	}
	return ForGossip(IPs(found), own, current)
}
