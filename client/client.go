package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/config/credential"
	"github.com/miwnode/miwnode/internal/hook/clienthook"
	"github.com/miwnode/miwnode/internal/platform/bootclock"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// maxReleases limits the releases outside batches, and so the connections that a member with many
// workloads opens when it stops.
const maxReleases = 32

// Client is a connection to a cluster.
type Client struct {
	cfg         Config
	nodes       []*apiclient.Client
	preferred   atomic.Int64                // index of the node that a request tries first
	overtaken   atomic.Pointer[time.Time]   // when a request last overtook an earlier copy to the same address
	latency     atomic.Int64                // of the last attempt that got a response or failed slowly
	repeatAfter atomic.Int64                // of the last keep-alive response
	closedIdle  []atomic.Pointer[time.Time] // by node: see closeSuspectConnections
	token       atomic.Pointer[string]
	now         func() time.Duration
	newTicker   func(time.Duration) bootclock.Ticker
	hooks       clienthook.Hooks // zero outside the fault-injection tests

	ctx      context.Context // cancelled by Close
	cancel   context.CancelCauseFunc
	opening  chan struct{} // a lock for shared
	shared   *Session      // the session of Acquire
	releases chan struct{} // a semaphore
	batches  batcher

	memberWatches, leaseWatches chan struct{} // semaphores

	mu       sync.Mutex // also guards all sessions and leases
	sessions map[*Session]struct{}
	inUse    map[string]*Lease // by key: handed to the caller and not yet released

	watches              map[*Session]context.CancelFunc // in flight
	lateKeepAlives       int                             // see suspendWatchesAfter
	stayUntil, movePause time.Duration                   // see avoidCrowding
}

// New returns a client. It does not connect until the first call.
func New(cfg Config) (*Client, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &Client{
		cfg: cfg, now: bootclock.Now, newTicker: bootclock.NewTicker,
		opening: make(chan struct{}, 1), releases: make(chan struct{}, maxReleases),
		memberWatches: make(chan struct{}, maxMemberWatches), leaseWatches: make(chan struct{}, maxLeaseWatches),
		closedIdle: make([]atomic.Pointer[time.Time], len(cfg.Addrs)),
		sessions:   map[*Session]struct{}{}, inUse: map[string]*Lease{}, watches: map[*Session]context.CancelFunc{},
	}
	for _, addr := range cfg.Addrs {
		if apiclient.LacksScheme(addr) {
			return nil, fmt.Errorf("address %q: did you mean http://%s or https://%s?", addr, addr, addr)
		}
		node, err := apiclient.New(addr, cfg.TLSCA)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, node)
	}
	c.batches = batcher{c: c, pausedUntil: map[int]time.Time{}}
	c.token.Store(&cfg.Token)
	if err := c.readToken(); err != nil {
		return nil, err
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c, nil
}

// readToken loads the token file, if there is one.
func (c *Client) readToken() error {
	if c.cfg.TokenFile == "" {
		return nil
	}
	tokens, err := credential.ReadTokens(c.cfg.TokenFile)
	if err == nil {
		c.token.Store(&tokens[0])
	}
	return err
}

// Close closes all sessions of the client, as [Session.Close] does, and makes calls in
// progress return ErrClosed. Release leases and let Join return first.
func (c *Client) Close() error {
	defer asynclog.Flush(c.cfg.Logger)
	c.mu.Lock()
	c.cancel(ErrClosed)
	sessions := slices.Collect(maps.Keys(c.sessions))
	for _, s := range sessions {
		s.end(ErrClosed)
	}
	c.mu.Unlock()
	var errs []error
	for _, s := range sessions {
		errs = append(errs, s.Close(context.Background()))
	}
	for _, node := range c.nodes {
		node.HTTP.CloseIdleConnections()
	}
	return errors.Join(errs...)
}

// within returns a copy of ctx that is also cancelled with outer.
func within(ctx, outer context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if outer.Err() != nil {
		cancel(context.Cause(outer))
	}
	stop := context.AfterFunc(outer, func() { cancel(context.Cause(outer)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}
