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

// Watcher keeps the node's advertised address up to date. It is safe for concurrent use.
type Watcher struct {
	*core.Core
	discovery *discovery.Members

	changes syncutil.Broadcast // wakes NextGossipAddress

	checking   sync.Mutex // held by Check
	wasLocal   bool       // the machine has had the advertised address, so there is no NAT
	replaced   netip.Addr // the former address, until a leader is heard at the new one
	replacedAt time.Time

	mu   sync.Mutex
	lost error // nil unless the machine has lost the address
}

// New returns a Watcher. The caller runs it once the node listens.
func New(c *core.Core, members *discovery.Members) *Watcher {
	return &Watcher{Core: c, discovery: members}
}

const (
	addressInterval = time.Second      // between checks of the machine's addresses
	nameInterval    = 10 * time.Second // between lookups of the advertised name
	replacementWait = 10 * time.Second // for a leader at an address that replaces a lost one
)

// ChooseAddress returns the best address that the certificate of node id allows, or the zero address.
func ChooseAddress(c core.Settings, r Routes, id string, current netip.Addr) netip.Addr {
	return r.Choose(current, func(ip netip.Addr) bool {
		return c.TLS == nil || !c.ChoosesAddress() || c.TLS.CheckName(id, ip.String()) == nil
	})
}

// routes inspects the routes to the peers that are known so far.
func (w *Watcher) routes() Routes {
	peers := w.Book.Addrs(w.Ident.ID)
	for _, p := range w.discovery.Seen().Recent() {
		peers = append(peers, p.Addr)
	}
	return Inspect(w.Cfg.Network, slices.Concat(w.Cfg.Join, w.discovery.Resolver().Last().Addrs), peers)
}

// FirstAddress returns the address to advertise at the start, or "" for the transport's default.
// It waits for DNS only as a last resort, because Check corrects the choice.
// awaitRoute reports that the machine has no known address, but a route to a join address may appear.
func (w *Watcher) FirstAddress(ctx context.Context) (addr string, awaitRoute bool) {
	if !w.Cfg.ChoosesAddress() {
		return w.Cfg.Advertise, false
	}
	r := w.routes()
	if len(r.Local) == 0 {
		w.discovery.ResolveJoin(ctx)
		r = w.routes()
	}
	if ip := ChooseAddress(w.Cfg, r, w.Ident.ID, netip.Addr{}); ip.IsValid() {
		return ip.String(), false
	}
	return "", len(r.Local) == 0 && len(w.Cfg.Join) > 0
}

// Run follows the changes of the machine's addresses.
func (w *Watcher) Run(ctx context.Context) error {
	for ; ctx.Err() == nil && !loopback.IsHost(core.HostOf(w.Cfg.Bind)); _ = syncutil.Sleep(ctx, addressInterval) {
		w.Check()
	}
	<-ctx.Done()
	return nil
}

// Check changes the advertised address if the node may choose it and a better one exists.
// It also records whether the address is lost.
func (w *Watcher) Check() {
	w.checking.Lock()
	defer w.checking.Unlock()
	var lost error
	if w.Cfg.ChoosesAddress() {
		lost = w.followRoutes()
	} else {
		lost = w.checkFixedAddress()
	}
	w.mu.Lock()
	before := w.lost
	w.lost = lost
	w.mu.Unlock()
	if lost != nil && before == nil {
		w.Log.Warn("peers cannot reach this node", "err", lost)
	} else if lost == nil && before != nil {
		w.Log.Info("the node has an address again", "addr", w.Advertised())
	}
}

// followRoutes advertises the address that leads to the peers. It fails if there is none to
// replace a lost one.
func (w *Watcher) followRoutes() error {
	former, r := w.Advertised(), w.routes()
	current := IP(former)
	next := ChooseAddress(w.Cfg, r, w.Ident.ID, current)
	// While an interface is down, the address of another one is of no use unless it leads to a peer.
	stranded := r.Peers[next] == 0 && !slices.Contains(r.Listed, next) && len(w.Raft.Servers()) > 1
	shouldMove := next.IsValid() && next != current && !stranded
	if shouldMove && w.Transport.Load().SetAdvertiseHost(next.String()) == nil {
		w.Book.Learn(w.Ident.ID, w.Advertised(), w.Ident.Boot())
		w.Log.Info("advertised address changed", "addr", w.Advertised(), "former", former)
		w.changes.Send()
		w.replaced, w.replacedAt = current, time.Now()
		return nil
	}
	switch {
	case !r.Lacks(current):
		return w.checkReplacement(r)
	case !next.IsValid() && len(r.Local) > 0:
		return lostAddress("advertised", current, "restart the node with a certificate for its new address")
	}
	return lostAddress("advertised", current, "give the machine another one that has a route to the peers")
}

// checkReplacement fails if the node has heard no leader since it replaced a lost address. A
// default route seems to lead to every peer, even from another network.
func (w *Watcher) checkReplacement(r Routes) error {
	if !r.Lacks(w.replaced) || time.Since(w.replacedAt) < replacementWait {
		return nil
	}
	if len(w.Raft.Servers()) <= 1 || w.Raft.LeaderlessFor() < replacementWait/2 {
		w.replaced = netip.Addr{}
		return nil
	}
	return lostAddress("advertised", w.replaced, "let the peers reach the node at "+w.Advertised())
}

// checkFixedAddress returns an error if the machine has lost an address that the settings name.
func (w *Watcher) checkFixedAddress() error {
	bound, advertised := IP(w.Addr()), IP(w.Advertised())
	if bound.IsLoopback() {
		unintendedLoopback := w.Cfg.Advertise == "" && !loopback.IsHost(core.HostOf(w.Cfg.Bind))
		if unintendedLoopback && w.Ident.ClusterID() == "" && len(w.routes().Peers) > 0 {
			w.Fail(fmt.Errorf("the bind address %s resolves to %s on this machine, which peers on other machines cannot reach: "+
				"remove the name from --bind (node.Config.Bind), and give it to --advertise (node.Config.Advertise)", w.Cfg.Bind, bound))
		}
		return nil
	}
	kind, ip, setting := "bound", bound, "--bind (node.Config.Bind)"
	if w.Cfg.BindsAll() {
		kind, ip, setting = "advertised", advertised, "--advertise (node.Config.Advertise)"
	}
	r := Inspect(w.Cfg.Network, nil, nil)
	if w.wasLocal = w.wasLocal || slices.Contains(r.Local, ip); w.wasLocal && r.Lacks(ip) {
		return lostAddress(kind, ip, "restart the node with another "+setting)
	}
	return nil
}

func lostAddress(kind string, ip netip.Addr, remedy string) error {
	return fmt.Errorf("this machine no longer has the %s address %s: restore it, or %s", kind, ip, remedy)
}

// LostErr returns nil unless the machine has lost the node's address.
func (w *Watcher) LostErr() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lost
}

// Warnings describes what keeps peers from reaching this node.
func (w *Watcher) Warnings() (all []string) {
	if err := w.LostErr(); err != nil {
		all = append(all, err.Error())
	}
	if g := w.discovery.Gossip(); g != nil {
		all = append(all, g.Warnings()...)
	}
	return all
}

// GossipAddress is the advertised address, and the IP address that gossip spreads for it.
// Gossip is also bound to one cluster ID.
type GossipAddress struct {
	Addr    string
	IP      netip.Addr
	Cluster string
}

// NextGossipAddress waits until the address for gossip differs from current, or ctx is done.
func (w *Watcher) NextGossipAddress(ctx context.Context, current GossipAddress) GossipAddress {
	for {
		changed, addr := w.changes.Wait(), w.Advertised()
		next := GossipAddress{addr, IP(addr), w.Ident.ClusterID()}
		var again <-chan time.Time
		if !next.IP.IsValid() {
			next.IP, again = w.resolveForGossip(ctx, current.IP), time.After(nameInterval)
		}
		if next != current && next.IP.IsValid() {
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

// ClusterChanged tells NextGossipAddress that the node has a new cluster ID, so that gossip restarts.
func (w *Watcher) ClusterChanged() { w.changes.Send() }

// resolveForGossip returns the IP address that stands for the advertised name in gossip.
func (w *Watcher) resolveForGossip(ctx context.Context, current netip.Addr) netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, nameInterval)
	defer cancel()
	found, _ := w.Cfg.Network.Lookup(ctx, w.Advertised()) // a partial answer is enough
	own := IP(w.Addr())
	if w.Cfg.BindsAll() {
		own = cmp.Or(ChooseAddress(w.Cfg, w.routes(), w.Ident.ID, current), current)
	}
	return ForGossip(IPs(found), own, current)
}
