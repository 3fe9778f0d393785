package node

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/transport"
)

// ErrNoGuard is in the error of Spawn where the node has no guard process,
// beside the reason.
var ErrNoGuard = errors.New("commands are refused without a guard")

var (
	errTestHooks = errors.New("test hooks are set")
	errNetwork   = errors.New("a guard cannot reach peers through Config.Network")
)

// guardCloseLimit bounds the end of the guard, beyond what its commands have
// for theirs. None is left by then, unless one does not die.
const guardCloseLimit = 2 * time.Second

// guardClient is the node's part in its guard process: it starts it, tells it at
// every confirmed keep-alive until when commands may run and what to close
// should this process die, and ends it.
type guardClient struct {
	n           *Node
	started     chan struct{} // closed when guard and why are known
	guard       *guard.Guard  // nil: there is none
	unavailable error         // why there is none

	mu  sync.Mutex
	fed chan struct{} // closed at the next feed
}

func newGuardClient(n *Node) *guardClient {
	return &guardClient{n: n, started: make(chan struct{}), fed: make(chan struct{})}
}

// guardUnavailable tells why a node of this configuration has no guard, nil if it has.
func (c Config) guardUnavailable() error {
	switch {
	case c.hooks != &noHooks:
		return errTestHooks
	case c.Network != transport.OS():
		return errNetwork
	}
	return guard.Available()
}

// start starts the guard. It comes before everything else of the node: the
// session may only be opened when it is known what an earlier start has left.
func (g *guardClient) start(context.Context) (err error) {
	defer close(g.started)
	cfg, log := g.n.cfg, g.n.log
	switch g.unavailable = cfg.guardUnavailable(); {
	case g.unavailable == nil:
		g.guard, g.unavailable = guard.Start(guard.Config{Dir: cfg.DataDir, StopBudget: cfg.Timing.StopBudget, Logger: log})
		return g.unavailable
	case errors.Is(g.unavailable, errTestHooks):
	case errors.Is(g.unavailable, guard.ErrNoMain), errors.Is(g.unavailable, guard.ErrUnsupported), errors.Is(g.unavailable, errNetwork):
		log.Warn("no guard process: if this process crashes, its leases are freed only after the session TTL or a restart; commands are refused",
			"why", g.unavailable, "ttl", cfg.Timing.SessionTTL)
	}
	return nil
}

// stop ends the guard. The session has been seen to before.
func (g *guardClient) stop() error {
	if g.guard == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), guardCloseLimit+g.n.cfg.Timing.StopBudget)
	defer cancel()
	return g.guard.Close(ctx)
}

// run feeds the guard until ctx ends. What was fed last holds from then on: the
// guard stops the commands at its instants, whatever becomes of the node.
func (g *guardClient) run(ctx context.Context) error {
	if g.guard == nil {
		<-ctx.Done()
		return nil
	}
	var last guardUpdate
	for {
		joined, reloaded := g.n.members.changed(), g.n.creds.changes.Wait()
		id, stopAt, moved := g.n.lease.Manager.Deadline()
		if id != "" {
			if next := (guardUpdate{id, stopAt, g.rpc()}); !next.same(last) {
				g.feed(next)
				last = next
			}
		}
		select {
		case <-moved:
		case <-joined:
		case <-reloaded:
		case <-ctx.Done():
			return nil
		}
	}
}

// guardUpdate is what the guard is told.
type guardUpdate struct {
	session string
	stopAt  time.Duration // on the node's clock
	rpc     *guard.RPC
}

func (a guardUpdate) same(b guardUpdate) bool {
	return a.session == b.session && a.stopAt == b.stopAt && reflect.DeepEqual(a.rpc, b.rpc)
}

// feed hands a ward to the guard, whose instants are those of the kernel's clock.
func (g *guardClient) feed(next guardUpdate) {
	cfg := g.n.cfg.Timing
	// The guard's clock is read first: a pause between the two makes the instant
	// too early, never too late.
	now := guard.BootTime()
	left := next.stopAt - g.n.clock.Boot()
	if left <= 0 {
		return
	}
	f := guard.Feed{StopAt: now + left, KillAt: now + left + cfg.StopBudget}
	// A node without peers has nobody whom its death could help.
	if len(next.rpc.Peers) > 0 {
		f.Session = &guard.Session{ID: next.session, TTL: cfg.SessionTTL, RPC: next.rpc}
	}
	if err := g.guard.Feed(f); err != nil {
		g.n.log.Warn("cannot send the session to the guard", "err", err)
		return
	}
	g.mu.Lock()
	close(g.fed)
	g.fed = make(chan struct{})
	g.mu.Unlock()
}

// rpc is how the guard closes the session: through any peer, in the node's name.
func (g *guardClient) rpc() *guard.RPC {
	n := g.n
	r := &guard.RPC{
		ClusterID: n.ClusterID(), NodeID: n.ID(), Boot: n.Boot(), Nonce: n.Nonce(), Addr: n.advertised(), GossipKey: n.cfg.GossipKey,
		SameUser: n.cfg.sameUserOnly(),
	}
	for _, m := range n.Members() {
		if m.NodeID != n.ID() && m.Addr != "" {
			r.Peers = append(r.Peers, guard.Peer{NodeID: m.NodeID, Addr: m.Addr})
		}
	}
	slices.SortFunc(r.Peers, func(a, b guard.Peer) int { return strings.Compare(a.NodeID, b.NodeID) })
	switch keys := n.cfg.keys().Last(); {
	case n.cfg.Secret != nil:
		r.Secret = keys.Text
	case keys != nil:
		r.GossipKey = keys.Gossip[0]
	}
	// The files may hold a bad renewal by the time the guard needs them.
	if cert := n.cfg.certificate().Last(); cert != nil {
		r.CAFile, r.CertFile, r.KeyFile = n.cfg.TLS.Files()
		r.PEM, r.SharedName = cert.PEM, cert.SharedName
	}
	return r
}

// nextFeed is closed once the guard has been fed anew.
func (g *guardClient) nextFeed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.fed
}

// Spawn runs a command under the node's guard process, which ends it, with
// everything that it started, before the node's session can pass on and when
// this process dies. Who spawns it stops it (guard.Process.Stop) when the lease
// it runs under ends before the session, and waits for its end before that lease
// is released: both is natural in the function of a coord.Runner.
//
// Spawn waits for Run to have started the guard and for a session that allows a
// command to run, until ctx ends. ErrNoGuard is in its error where the node has
// none: guard.Main was not called first thing in main, or the system has no guards.
func (n *Node) Spawn(ctx context.Context, s guard.Spec) (*guard.Process, error) {
	g := n.guard
	select {
	case <-g.started:
	default:
		select {
		case <-g.started:
		case <-n.life.closing:
			return nil, errStopped
		case <-ctx.Done():
			return nil, consensus.Canceled(ctx, "the node has not been started")
		}
	}
	if g.guard == nil {
		return nil, fmt.Errorf("%w: %w", ErrNoGuard, g.unavailable)
	}
	for {
		fed := g.nextFeed()
		p, err := g.guard.Spawn(ctx, s)
		if !errors.Is(err, guard.ErrNotFed) {
			return p, err
		}
		select {
		case <-fed:
		case <-n.life.closing:
			return nil, err
		case <-ctx.Done():
			return nil, consensus.Canceled(ctx, "no session allows a command to run")
		}
	}
}
