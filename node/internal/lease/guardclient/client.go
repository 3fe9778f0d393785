// Package guardclient starts the guard process and feeds it deadlines.
package guardclient

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/access"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// Client is the part of a node that this package owns.
type Client struct {
	*core.Core
	Discovery *discovery.Members
	Access    *access.Keys

	orphans     orphanCheck
	started     chan struct{}      // closed once guard and unavailable are set
	guard       *guard.Guard       // nil if there is no guard
	unavailable error              // why there is no guard
	fed         syncutil.Broadcast // sent after each update of the guard
	mu          sync.Mutex         // held during an update
	last        guardUpdate
}

// ErrNoGuard is documented in package node.
var ErrNoGuard = errors.New("commands are refused without a guard")

var (
	errTestHooks = errors.New("test hooks are set")
	errNetwork   = errors.New("a guard cannot reach peers through Config.Network")
)

// guardCloseLimit is how long the guard may take to exit, in addition to the StopBudget of its
// commands. Normally no command is left by then.
const guardCloseLimit = 2 * time.Second

// Open must precede all other calls.
func (g *Client) Open() { g.started = make(chan struct{}) }

// guardUnavailable returns the reason why a node with this configuration has no guard, or nil.
func guardUnavailable(c core.Settings) error {
	switch {
	case c.Hooks != &core.NoHooks:
		return errTestHooks
	case c.Network != transport.OS():
		return errNetwork
	}
	return guard.Available()
}

// Start starts the guard. It runs before the node's storage and transport start, because the
// session may be opened only once the orphans of an earlier start are known.
func (g *Client) Start(context.Context) (err error) {
	defer close(g.started)
	cfg, log := g.Cfg, g.Log
	if g.unavailable = guardUnavailable(cfg); g.unavailable == nil {
		g.guard, g.unavailable = guard.Start(guard.Config{Dir: cfg.DataDir, StopBudget: cfg.Timing.StopBudget, Logger: log})
		if !errors.Is(g.unavailable, guard.ErrUnsupported) {
			return g.unavailable
		}
	}
	if !errors.Is(g.unavailable, errTestHooks) {
		log.Warn("no guard process: if this process crashes, its leases are freed only after the session TTL or a restart; commands are refused",
			"why", g.unavailable, "ttl", cfg.Timing.SessionTTL)
	}
	return nil
}

// Stop stops the guard. The node has already closed or abandoned its session.
func (g *Client) Stop() error {
	if g.guard == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), guardCloseLimit+g.Cfg.Timing.StopBudget)
	defer cancel()
	return g.guard.Close(ctx)
}

// Run sends updates to the guard until ctx is done. The last update stays in effect: the guard
// stops the commands at its deadlines, whatever happens to the node.
func (g *Client) Run(ctx context.Context) error {
	if g.guard == nil {
		<-ctx.Done()
		return nil
	}
	for {
		joined, reloaded := g.Discovery.Changed(), g.Access.Creds.Changes.Wait()
		moved, locksMoved := g.Update()
		select {
		case <-moved:
		case <-locksMoved:
		case <-joined:
		case <-reloaded:
		case <-ctx.Done():
			return nil
		}
	}
}

// Update feeds the guard if its state is out of date, and returns the channels that signal a change
// of the deadline. The guard has one deadline for all commands, so it gets the earliest.
func (g *Client) Update() (moved, locksMoved <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	id, stopAt, moved := g.Sessions.Manager.Deadline()
	limit, locksMoved := g.Sessions.Manager.LockDeadline()
	// The commands of a session that was closed early must stop, and not inherit the next deadline. But
	// a node that shuts down closes its own session while a lock session may still have commands.
	lost := syncutil.IsClosed(g.Sessions.Manager.Ended(g.last.session)) && (id != "" || !syncutil.IsClosed(g.Closing()))
	if now := g.Clock.Boot(); lost && g.last.stopAt > now {
		g.last.stopAt = now
		g.feed(g.last)
	}
	next := g.last
	if id != "" {
		next = guardUpdate{id, stopAt, g.RPC()}
	}
	if next.stopAt = min(next.stopAt, limit); next.session != "" && !next.same(g.last) {
		g.feed(next)
		g.last = next
	}
	return moved, locksMoved
}

// guardUpdate is the state that the node sends to the guard.
type guardUpdate struct {
	session string
	stopAt  time.Duration // on the node's clock
	rpc     *guard.RPC
}

func (a guardUpdate) same(b guardUpdate) bool {
	return a.session == b.session && a.stopAt == b.stopAt && reflect.DeepEqual(a.rpc, b.rpc)
}

// feed sends an update to the guard, converting its deadline to the kernel's boot clock.
func (g *Client) feed(next guardUpdate) {
	cfg := g.Cfg.Timing
	// Read the guard's clock first, so that a pause between the two reads makes the deadline
	// too early, never too late.
	now := guard.BootTime()
	// A deadline that has passed is sent too, because the guard may have a later one.
	stopAt := max(1, now+next.stopAt-g.Clock.Boot())
	f := guard.Feed{StopAt: stopAt, KillAt: stopAt + cfg.StopBudget}
	// Without peers, there is no node through which to close the session.
	if len(next.rpc.Peers) > 0 {
		f.Session = &guard.Session{ID: next.session, TTL: cfg.SessionTTL, RPC: next.rpc}
	}
	if err := g.guard.Feed(f); err != nil {
		g.Log.Warn("cannot send the session to the guard", "err", err)
		return
	}
	g.fed.Send()
}

// maxGuardPeers is the size of a cluster above which the guard is told only of the voters. It is
// told after every keep-alive.
const maxGuardPeers = 8

// RPC returns what the guard needs to close the session through any peer, on behalf of this
// node.
func (g *Client) RPC() *guard.RPC {
	r := &guard.RPC{
		ClusterID: g.Ident.ClusterID(), NodeID: g.Ident.ID, Boot: g.Ident.Boot(), Nonce: g.Ident.Nonce, Addr: g.Advertised(), GossipKey: g.Cfg.GossipKey,
		SameUser: g.Cfg.SameUserOnly(),
	}
	servers := g.Raft.Servers()
	for _, s := range servers {
		id := string(s.ID)
		if id == g.Ident.ID || s.Suffrage != raft.Voter && len(servers) > maxGuardPeers {
			continue
		}
		if addr, err := g.Book.Resolve(id); err == nil {
			r.Peers = append(r.Peers, guard.Peer{NodeID: id, Addr: addr})
		}
	}
	slices.SortFunc(r.Peers, func(a, b guard.Peer) int { return strings.Compare(a.NodeID, b.NodeID) })
	switch keys := g.Cfg.Keys().Last(); {
	case g.Cfg.Secret != nil:
		r.Secret = keys.Text
	case keys != nil:
		r.GossipKey = keys.Gossip[0]
	}
	// Pass the loaded PEM data too: the files may be invalid by the time the guard needs them.
	if cert := g.Cfg.Certificate().Last(); cert != nil {
		r.CAFile, r.CertFile, r.KeyFile = g.Cfg.TLS.Files()
		r.PEM, r.SharedName = cert.PEM, cert.SharedName
	}
	return r
}

// Spawn is documented in package node.
func (n *Client) Spawn(ctx context.Context, s guard.Spec) (*guard.Process, error) {
	defer n.Sessions.Downtime.Spawning(s.Token)()
	if !syncutil.IsClosed(n.started) {
		select {
		case <-n.started:
		case <-n.Closing():
			return nil, lifecycle.ErrStopped
		case <-ctx.Done():
			return nil, protocol.Canceled(ctx, "the node has not been started")
		}
	}
	if n.guard == nil {
		return nil, fmt.Errorf("%w: %w", ErrNoGuard, n.unavailable)
	}
	n.Update() // the lease may be the first of a lock session
	for {
		fed := n.fed.Wait()
		p, err := n.guard.Spawn(ctx, s)
		if !errors.Is(err, guard.ErrNotFed) {
			return p, err
		}
		select {
		case <-fed:
		case <-n.Closing():
			return nil, err
		case <-ctx.Done():
			return nil, protocol.Canceled(ctx, "no session allows a command to run")
		}
	}
}

// TimeLeft returns the time until the deadline that the guard was last fed.
func (g *Client) TimeLeft() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.last.stopAt - g.Clock.Boot()
}
