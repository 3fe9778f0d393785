package node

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
	"github.com/miwnode/miwnode/node/internal/advertise"
)

const (
	addressInterval = time.Second      // between checks of the machine's addresses
	nameInterval    = 10 * time.Second // between lookups of the advertised name
	replacementWait = 10 * time.Second // for a leader at an address that replaces a lost one
)

// addressState is what the node knows about its own address.
type addressState struct {
	changes syncutil.Broadcast

	checking   sync.Mutex // held by checkAddress
	wasLocal   bool       // the machine has had the advertised address, so there is no NAT
	replaced   netip.Addr // the former address, until a leader is heard at the new one
	replacedAt time.Time

	mu   sync.Mutex
	lost error // nil unless the machine has lost the address
}

// bindsAll reports whether the node listens on every address of the machine.
func (c Config) bindsAll() bool { host := hostOf(c.Bind); return host == "" || isUnspecified(host) }

// choosesAddress reports whether the settings leave the advertised address open.
func (c Config) choosesAddress() bool { return c.Advertise == "" && c.bindsAll() }

// chooseAddress returns the best address that the certificate of node id allows, or the zero address.
func (c Config) chooseAddress(r advertise.Routes, id string, current netip.Addr) netip.Addr {
	return r.Choose(current, func(ip netip.Addr) bool {
		return c.TLS == nil || !c.choosesAddress() || c.TLS.CheckName(id, ip.String()) == nil
	})
}

// routes inspects the routes to the peers that are known so far.
func (n *Node) routes() advertise.Routes {
	peers := n.book.Addrs(n.ident.ID)
	for _, p := range n.members.seen.Recent() {
		peers = append(peers, p.Addr)
	}
	return advertise.Inspect(n.cfg.Network, slices.Concat(n.cfg.Join, n.members.resolver.Last().Addrs), peers)
}

// firstAddress returns the address to advertise at the start, or "" for the transport's default.
// It waits for DNS only as a last resort, because checkAddress corrects the choice.
// awaitRoute reports that the machine has no known address, but a route to a join address may appear.
func (n *Node) firstAddress(ctx context.Context) (addr string, awaitRoute bool) {
	if !n.cfg.choosesAddress() {
		return n.cfg.Advertise, false
	}
	r := n.routes()
	if len(r.Local) == 0 {
		n.members.resolveJoin(ctx)
		r = n.routes()
	}
	if ip := n.cfg.chooseAddress(r, n.ident.ID, netip.Addr{}); ip.IsValid() {
		return ip.String(), false
	}
	return "", len(r.Local) == 0 && len(n.cfg.Join) > 0
}

// watchAddress follows the changes of the machine's addresses.
func (n *Node) watchAddress(ctx context.Context) error {
	for ; ctx.Err() == nil && !loopback.IsHost(hostOf(n.cfg.Bind)); _ = syncutil.Sleep(ctx, addressInterval) {
		n.checkAddress()
	}
	<-ctx.Done()
	return nil
}

// checkAddress changes the advertised address if the node may choose it and a better one exists.
// It also records whether the address is lost.
func (n *Node) checkAddress() {
	s := &n.address
	s.checking.Lock()
	defer s.checking.Unlock()
	var lost error
	if n.cfg.choosesAddress() {
		lost = n.followRoutes()
	} else {
		lost = n.checkFixedAddress()
	}
	s.mu.Lock()
	before := s.lost
	s.lost = lost
	s.mu.Unlock()
	if lost != nil && before == nil {
		n.log.Warn("peers cannot reach this node", "err", lost)
	} else if lost == nil && before != nil {
		n.log.Info("the node has an address again", "addr", n.advertised())
	}
}

// followRoutes advertises the address that leads to the peers. It fails if there is none to
// replace a lost one.
func (n *Node) followRoutes() error {
	former, r := n.advertised(), n.routes()
	current := advertise.IP(former)
	next := n.cfg.chooseAddress(r, n.ident.ID, current)
	// While an interface is down, the address of another one is of no use unless it leads to a peer.
	stranded := r.Peers[next] == 0 && !slices.Contains(r.Listed, next) && len(n.raft.Servers()) > 1
	if next.IsValid() && next != current && !stranded && n.trans.Load().SetAdvertiseHost(next.String()) == nil {
		n.book.Learn(n.ident.ID, n.advertised(), n.ident.Boot())
		n.log.Info("advertised address changed", "addr", n.advertised(), "former", former)
		n.address.changes.Send()
		n.address.replaced, n.address.replacedAt = current, time.Now()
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
func (n *Node) checkReplacement(r advertise.Routes) error {
	s := &n.address
	if !r.Lacks(s.replaced) || time.Since(s.replacedAt) < replacementWait {
		return nil
	}
	if len(n.raft.Servers()) <= 1 || n.raft.LeaderlessFor() < replacementWait/2 {
		s.replaced = netip.Addr{}
		return nil
	}
	return lostAddress("advertised", s.replaced, "let the peers reach the node at "+n.advertised())
}

// checkFixedAddress returns an error if the machine has lost an address that the settings name.
func (n *Node) checkFixedAddress() error {
	bound, advertised := advertise.IP(n.Addr()), advertise.IP(n.advertised())
	if bound.IsLoopback() {
		if n.cfg.Advertise == "" && !loopback.IsHost(hostOf(n.cfg.Bind)) && n.ident.ClusterID() == "" && len(n.routes().Peers) > 0 {
			n.fail(fmt.Errorf("the bind address %s resolves to %s on this machine, which peers on other machines cannot reach: "+
				"remove the name from --bind (node.Config.Bind), and give it to --advertise (node.Config.Advertise)", n.cfg.Bind, bound))
		}
		return nil
	}
	kind, ip, setting := "bound", bound, "--bind (node.Config.Bind)"
	if n.cfg.bindsAll() {
		kind, ip, setting = "advertised", advertised, "--advertise (node.Config.Advertise)"
	}
	r := advertise.Inspect(n.cfg.Network, nil, nil)
	if n.address.wasLocal = n.address.wasLocal || slices.Contains(r.Local, ip); n.address.wasLocal && r.Lacks(ip) {
		return lostAddress(kind, ip, "restart the node with another "+setting)
	}
	return nil
}

func lostAddress(kind string, ip netip.Addr, remedy string) error {
	return fmt.Errorf("this machine no longer has the %s address %s: restore it, or %s", kind, ip, remedy)
}

// addressErr returns nil unless the machine has lost the node's address.
func (n *Node) addressErr() error {
	n.address.mu.Lock()
	defer n.address.mu.Unlock()
	return n.address.lost
}

// networkWarnings describes what keeps peers from reaching this node.
func (n *Node) networkWarnings() (all []string) {
	if err := n.addressErr(); err != nil {
		all = append(all, err.Error())
	}
	if g := n.members.startedGossip(); g != nil {
		all = append(all, g.Warnings()...)
	}
	return all
}

// gossipAddress is the advertised address, and the IP address that gossip spreads for it.
// Gossip is also bound to one cluster ID.
type gossipAddress struct {
	addr    string
	ip      netip.Addr
	cluster string
}

// nextGossipAddress waits until the address for gossip differs from current, or ctx is done.
func (n *Node) nextGossipAddress(ctx context.Context, current gossipAddress) gossipAddress {
	for {
		changed, addr := n.address.changes.Wait(), n.advertised()
		next := gossipAddress{addr, advertise.IP(addr), n.ident.ClusterID()}
		var again <-chan time.Time
		if !next.ip.IsValid() {
			next.ip, again = n.resolveForGossip(ctx, current.ip), time.After(nameInterval)
		}
		if next != current && next.ip.IsValid() {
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
func (n *Node) resolveForGossip(ctx context.Context, current netip.Addr) netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, nameInterval)
	defer cancel()
	found, _ := n.cfg.Network.Lookup(ctx, n.advertised()) // a partial answer is enough
	own := advertise.IP(n.Addr())
	if n.cfg.bindsAll() {
		own = cmp.Or(n.cfg.chooseAddress(n.routes(), n.ident.ID, current), current)
	}
	return advertise.ForGossip(advertise.IPs(found), own, current)
}
