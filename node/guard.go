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

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/transport"
)

// ErrNoGuard is wrapped, together with the reason, by the error of Spawn when the node has no
// guard process.
var ErrNoGuard = errors.New("commands are refused without a guard")

var (
	errTestHooks = errors.New("test hooks are set")
	errNetwork   = errors.New("a guard cannot reach peers through Config.Network")
)

// guardCloseLimit is how long the guard may take to exit, in addition to the StopBudget of its
// commands. Normally no command is left by then.
const guardCloseLimit = 2 * time.Second

// guardClient starts and stops the node's guard process. After every confirmed keep-alive it
// sends the guard the deadline for its commands and the session to close if this process dies.
type guardClient struct {
	n           *Node
	started     chan struct{}      // closed once guard and unavailable are set
	guard       *guard.Guard       // nil if there is no guard
	unavailable error              // why there is no guard
	fed         syncutil.Broadcast // sent after each update of the guard

	mu   sync.Mutex // held during an update
	last guardUpdate
}

func newGuardClient(n *Node) *guardClient {
	return &guardClient{n: n, started: make(chan struct{})}
}

// guardUnavailable returns the reason why a node with this configuration has no guard, or nil.
func (c Config) guardUnavailable() error {
	switch {
	case c.hooks != &noHooks:
		return errTestHooks
	case c.Network != transport.OS():
		return errNetwork
	}
	return guard.Available()
}

// start starts the guard. It runs before the node's storage and transport start, because the
// session may be opened only once the orphans of an earlier start are known.
func (g *guardClient) start(context.Context) (err error) {
	defer close(g.started)
	cfg, log := g.n.cfg, g.n.log
	if g.unavailable = cfg.guardUnavailable(); g.unavailable == nil {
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

// stop stops the guard. The node has already closed or abandoned its session.
func (g *guardClient) stop() error {
	if g.guard == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), guardCloseLimit+g.n.cfg.Timing.StopBudget)
	defer cancel()
	return g.guard.Close(ctx)
}

// run sends updates to the guard until ctx is done. The last update stays in effect: the guard
// stops the commands at its deadlines, whatever happens to the node.
func (g *guardClient) run(ctx context.Context) error {
	if g.guard == nil {
		<-ctx.Done()
		return nil
	}
	for {
		joined, reloaded := g.n.members.changed(), g.n.creds.changes.Wait()
		moved, locksMoved := g.update()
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

// update feeds the guard if its state is out of date, and returns the channels that signal a change
// of the deadline. The guard has one deadline for all commands, so it gets the earliest.
func (g *guardClient) update() (moved, locksMoved <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	id, stopAt, moved := g.n.sessions.Manager.Deadline()
	limit, locksMoved := g.n.sessions.Manager.LockDeadline()
	// The commands of a session that was closed early must stop, and not inherit the next deadline. But
	// a node that shuts down closes its own session while a lock session may still have commands.
	lost := syncutil.IsClosed(g.n.sessions.Manager.Ended(g.last.session)) && (id != "" || !syncutil.IsClosed(g.n.Closing()))
	if now := g.n.clock.Boot(); lost && g.last.stopAt > now {
		g.last.stopAt = now
		g.feed(g.last)
	}
	next := g.last
	if id != "" {
		next = guardUpdate{id, stopAt, g.rpc()}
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
func (g *guardClient) feed(next guardUpdate) {
	cfg := g.n.cfg.Timing
	// Read the guard's clock first, so that a pause between the two reads makes the deadline
	// too early, never too late.
	now := guard.BootTime()
	// A deadline that has passed is sent too, because the guard may have a later one.
	stopAt := max(1, now+next.stopAt-g.n.clock.Boot())
	f := guard.Feed{StopAt: stopAt, KillAt: stopAt + cfg.StopBudget}
	// Without peers, there is no node through which to close the session.
	if len(next.rpc.Peers) > 0 {
		f.Session = &guard.Session{ID: next.session, TTL: cfg.SessionTTL, RPC: next.rpc}
	}
	if err := g.guard.Feed(f); err != nil {
		g.n.log.Warn("cannot send the session to the guard", "err", err)
		return
	}
	g.fed.Send()
}

// maxGuardPeers is the size of a cluster above which the guard is told only of the voters. It is
// told after every keep-alive.
const maxGuardPeers = 8

// rpc returns what the guard needs to close the session through any peer, on behalf of this
// node.
func (g *guardClient) rpc() *guard.RPC {
	n := g.n
	r := &guard.RPC{
		ClusterID: n.ClusterID(), NodeID: n.ID(), Boot: n.Boot(), Nonce: n.Nonce(), Addr: n.advertised(), GossipKey: n.cfg.GossipKey,
		SameUser: n.cfg.sameUserOnly(),
	}
	servers := n.raft.Servers()
	for _, s := range servers {
		id := string(s.ID)
		if id == n.ID() || s.Suffrage != raft.Voter && len(servers) > maxGuardPeers {
			continue
		}
		if addr, err := n.book.Resolve(id); err == nil {
			r.Peers = append(r.Peers, guard.Peer{NodeID: id, Addr: addr})
		}
	}
	slices.SortFunc(r.Peers, func(a, b guard.Peer) int { return strings.Compare(a.NodeID, b.NodeID) })
	switch keys := n.cfg.keys().Last(); {
	case n.cfg.Secret != nil:
		r.Secret = keys.Text
	case keys != nil:
		r.GossipKey = keys.Gossip[0]
	}
	// Pass the loaded PEM data too: the files may be invalid by the time the guard needs them.
	if cert := n.cfg.certificate().Last(); cert != nil {
		r.CAFile, r.CertFile, r.KeyFile = n.cfg.TLS.Files()
		r.PEM, r.SharedName = cert.PEM, cert.SharedName
	}
	return r
}

// Spawn runs a command under the node's guard process. The guard stops the command and all its
// descendants before the node's session can expire, and when this process dies. If the
// command's lease ends before the session does, the caller must stop the command
// (guard.Process.Stop). The caller must also wait for it to exit before releasing the lease.
// The function of a coord.Runner is the natural place for both.
//
// While App.Acquire holds a lease under the second session of a drained, cordoned or stopping
// replica, the deadlines of both sessions apply to all commands.
//
// Spawn waits until Run has started the guard and the node has a valid session, or until ctx
// is done. The error matches ErrNoGuard if the node has no guard: guard.Main was not called at
// the start of main, or the system does not support guards.
func (n *Node) Spawn(ctx context.Context, s guard.Spec) (*guard.Process, error) {
	defer n.sessions.Downtime.Spawning(s.Token)()
	g := n.guard
	if !syncutil.IsClosed(g.started) {
		select {
		case <-g.started:
		case <-n.Closing():
			return nil, lifecycle.ErrStopped
		case <-ctx.Done():
			return nil, protocol.Canceled(ctx, "the node has not been started")
		}
	}
	if g.guard == nil {
		return nil, fmt.Errorf("%w: %w", ErrNoGuard, g.unavailable)
	}
	g.update() // the lease may be the first of a lock session
	for {
		fed := g.fed.Wait()
		p, err := g.guard.Spawn(ctx, s)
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
