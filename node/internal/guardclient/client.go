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

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/access"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/transport"
)

// Client is the node's side of the guard. It is safe for concurrent use.
type Client struct {
	*core.Core
	discovery *discovery.Members
	access    *access.Manager

	orphans     orphanCheck
	started     chan struct{}      // closed once guard and unavailable are set
	guard       *guard.Guard       // nil if there is no guard
	unavailable error              // why there is no guard
	fed         syncutil.Broadcast // sent after each update of the guard

	mu   sync.Mutex // held during an update
	last update
}

// ErrNoGuard is wrapped by the error of Spawn on a node without a guard.
var ErrNoGuard = errors.New("commands are refused without a guard")

var (
	errTestHooks = errors.New("test hooks are set")
	errNetwork   = errors.New("a guard cannot reach peers through Config.Network")
)

// closeLimit is how long the guard may take to exit, in addition to the StopBudget of its
// commands. Normally no command is left by then.
const closeLimit = 2 * time.Second

// New returns a Client. The caller calls Start, and then runs it.
func New(c *core.Core, members *discovery.Members, credentials *access.Manager) *Client {
	return &Client{Core: c, discovery: members, access: credentials, started: make(chan struct{})}
}

// checkAvailable returns the reason why a node with this configuration has no guard, or nil.
func checkAvailable(c core.Settings) error {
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
func (c *Client) Start(context.Context) (err error) {
	defer close(c.started)
	cfg, log := c.Cfg, c.Log
	if c.unavailable = checkAvailable(cfg); c.unavailable == nil {
		c.guard, c.unavailable = guard.Start(guard.Config{Dir: cfg.DataDir, StopBudget: cfg.Timing.StopBudget, Logger: log})
		if !errors.Is(c.unavailable, guard.ErrUnsupported) {
			return c.unavailable
		}
	}
	if !errors.Is(c.unavailable, errTestHooks) {
		log.Warn("no guard process: if this process crashes, its leases are freed only after the session TTL or a restart; commands are refused",
			"why", c.unavailable, "ttl", cfg.Timing.SessionTTL)
	}
	return nil
}

// Stop stops the guard. The node has already closed or abandoned its session.
func (c *Client) Stop() error {
	if c.guard == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeLimit+c.Cfg.Timing.StopBudget)
	defer cancel()
	return c.guard.Close(ctx)
}

// Run sends updates to the guard until ctx is done. The last update stays in effect: the guard
// stops the commands at its deadlines, whatever happens to the node.
func (c *Client) Run(ctx context.Context) error {
	if c.guard == nil {
		<-ctx.Done()
		return nil
	}
	for {
		joined, reloaded := c.discovery.Changed(), c.access.Reloaded()
		moved, locksMoved := c.Update()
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
func (c *Client) Update() (moved, locksMoved <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	id, stopAt, moved := c.Sessions.Holder.Deadline()
	limit, locksMoved := c.Sessions.Holder.LockDeadline()
	// The commands of a session that was closed early must stop, and not inherit the next deadline. But
	// a node that shuts down closes its own session while a lock session may still have commands.
	lost := syncutil.IsClosed(c.Sessions.Holder.SessionByID(c.last.session).Ended()) && (id != "" || !syncutil.IsClosed(c.Closing()))
	if now := c.Clock.Boot(); lost && c.last.stopAt > now {
		c.last.stopAt = now
		c.feed(c.last)
	}
	next := c.last
	if id != "" {
		next = update{id, stopAt, c.RPC()}
	}
	if next.stopAt = min(next.stopAt, limit); next.session != "" && !next.same(c.last) {
		c.feed(next)
		c.last = next
	}
	return moved, locksMoved
}

// update is the state that the node sends to the guard.
type update struct {
	session string
	stopAt  time.Duration // on the node's clock
	rpc     *guard.RPC
}

func (a update) same(b update) bool {
	return a.session == b.session && a.stopAt == b.stopAt && reflect.DeepEqual(a.rpc, b.rpc)
}

// feed sends an update to the guard, converting its deadline to the kernel's boot clock.
func (c *Client) feed(next update) {
	cfg := c.Cfg.Timing
	// Read the guard's clock first, so that a pause between the two reads makes the deadline
	// too early, never too late.
	now := guard.BootTime()
	// A deadline that has passed is sent too, because the guard may have a later one.
	stopAt := max(1, now+next.stopAt-c.Clock.Boot())
	f := guard.Feed{StopAt: stopAt, KillAt: stopAt + cfg.StopBudget}
	// Without peers, there is no node through which to close the session.
	if len(next.rpc.Peers) > 0 {
		f.Session = &guard.Session{ID: next.session, TTL: cfg.SessionTTL, RPC: next.rpc}
	}
	if err := c.guard.Feed(f); err != nil {
		c.Log.Warn("cannot send the session to the guard", "err", err)
		return
	}
	c.fed.Send()
}

// maxPeers is the size of a cluster above which the guard is told only of the voters. It is
// told after every keep-alive.
const maxPeers = 8

// RPC returns what the guard needs to close the session through any peer, on behalf of this
// node.
func (c *Client) RPC() *guard.RPC {
	r := &guard.RPC{
		ClusterID: c.Ident.ClusterID(), NodeID: c.Ident.ID, Boot: c.Ident.Boot(), Nonce: c.Ident.Nonce, Addr: c.Advertised(), GossipKey: c.Cfg.GossipKey,
		SameUser: c.Cfg.SameUserOnly(),
	}
	servers := c.Raft.Servers()
	for _, s := range servers {
		id := string(s.ID)
		if id == c.Ident.ID || s.Suffrage != raft.Voter && len(servers) > maxPeers {
			continue
		}
		if addr, err := c.Book.Resolve(id); err == nil {
			r.Peers = append(r.Peers, guard.Peer{NodeID: id, Addr: addr})
		}
	}
	slices.SortFunc(r.Peers, func(a, b guard.Peer) int { return strings.Compare(a.NodeID, b.NodeID) })
	switch keys := c.Cfg.Keys().Last(); {
	case c.Cfg.Secret != nil:
		r.Secret = keys.Text
	case keys != nil:
		r.GossipKey = keys.Gossip[0]
	}
	// Pass the loaded PEM data too: the files may be invalid by the time the guard needs them.
	if cert := c.Cfg.Certificate().Last(); cert != nil {
		r.CAFile, r.CertFile, r.KeyFile = c.Cfg.TLS.Files()
		r.PEM, r.SharedName = cert.PEM, cert.SharedName
	}
	return r
}

// Spawn runs a command under the guard. It waits for Start, and for a valid session.
func (c *Client) Spawn(ctx context.Context, s guard.Spec) (*guard.Process, error) {
	defer c.Sessions.Downtime.Spawning(s.Token)()
	if !syncutil.IsClosed(c.started) {
		select {
		case <-c.started:
		case <-c.Closing():
			return nil, lifecycle.ErrStopped
		case <-ctx.Done():
			return nil, protocol.Canceled(ctx, "the node has not been started")
		}
	}
	if c.guard == nil {
		return nil, fmt.Errorf("%w: %w", ErrNoGuard, c.unavailable)
	}
	c.Update() // the lease may be the first of a lock session
	for {
		fed := c.fed.Wait()
		p, err := c.guard.Spawn(ctx, s)
		if !errors.Is(err, guard.ErrNotFed) {
			return p, err
		}
		select {
		case <-fed:
		case <-c.Closing():
			return nil, err
		case <-ctx.Done():
			return nil, protocol.Canceled(ctx, "no session allows a command to run")
		}
	}
}

// Terminations returns the number of termination signals that the guard has reported, or false without a guard.
func (c *Client) Terminations() (count uint64, guarded bool) {
	if !syncutil.IsClosed(c.started) || c.guard == nil {
		return 0, false
	}
	return c.guard.Terminations(), true
}

// TimeLeft returns the time until the deadline that the guard was last fed.
func (c *Client) TimeLeft() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last.stopAt - c.Clock.Boot()
}
