package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/client"
)

// All keys of the Go clients begin with goPrefix.
const (
	goPrefix  = "go"
	goGroup   = goPrefix
	goLongKey = goPrefix + "-long" // held for longer than longWait
)

var (
	GoKeys       = []string{"go-1", "go-2", "go-3", "go-4", "go-5", "go-6", "go-7", "go-8"}
	goWorkloads  = []client.Workload{{Key: "a"}, {Key: "b"}, {Key: "c"}, {Key: "d"}}
	goClientTTLs = []time.Duration{3 * time.Second, 5 * time.Second, 10 * time.Second}
)

// sharedCallers is the number of callers that compete in the shared session of each client.
const sharedCallers = 4

// GoClients is the workload of package client. In each client, callers compete for keys in several
// sessions, one caller waits for a long time, and a member runs the workloads of a group. An
// operator revokes and moves their leases.
type GoClients struct {
	net      *HTTPNetwork
	rng      *rand.Rand // seeds those of the goroutines
	clients  []*goClient
	operator *goOperator

	ctx, busy    context.Context // once busy is done, the callers finish their calls and return
	cancel, calm context.CancelFunc
	wg           sync.WaitGroup
	callers      atomic.Int64 // that have not returned
	workloads    atomic.Int64 // that are running
}

// GoClientsConfig configures goClients.
type GoClientsConfig struct {
	Seed   int64
	Margin time.Duration // of the nodes
	Drift  bool          // the clients get simulated clocks
}

// NewGoClients creates the clients. One has only the address of a pool, and each of the others
// starts at a random node.
func NewGoClients(n *HTTPNetwork, cfg GoClientsConfig) (*GoClients, error) {
	g := &GoClients{net: n, rng: rand.New(rand.NewPCG(uint64(cfg.Seed), 0x676f))}
	pooled := g.rng.IntN(len(goClientTTLs))
	for i, ttl := range goClientTTLs {
		config := client.Config{Name: goClientName(i), TTL: max(ttl, 3*cfg.Margin), DrainTimeout: time.Duration(g.rng.IntN(2)) * time.Second}
		hosts := n.cluster.Nodes()
		if i == pooled {
			hosts = []string{poolHost}
		}
		for _, j := range g.rng.Perm(len(hosts)) {
			config.Addrs = append(config.Addrs, "http://"+hosts[j])
		}
		var rate float64
		if cfg.Drift {
			rate = ClockRate(g.rng)
		}
		c, err := NewGoClient(n, config, rate)
		if err != nil {
			return nil, err
		}
		g.clients = append(g.clients, c)
	}
	var err error
	g.operator, err = newGoOperator(n)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.busy, g.calm = context.WithCancel(g.ctx)
	return g, err
}

// Start starts the workload.
func (g *GoClients) Start() {
	for _, c := range g.clients {
		for range sharedCallers {
			g.repeat(c, func(rng *rand.Rand) { c.compete(g.ctx, g.busy, c, rng) })
		}
		g.repeat(c, func(rng *rand.Rand) { g.useSessions(c, rng) })
		g.repeat(c, func(rng *rand.Rand) {
			if l := c.acquire(g.ctx, c, goLongKey, 0); l != nil {
				c.hold(g.ctx, g.busy, l, draw(rng, longWait, 2*longWait), true)
			}
		})
		g.spawn(func(rng *rand.Rand) { g.member(c, rng) })
	}
	g.spawn(func(rng *rand.Rand) { g.operator.run(g.busy, rng) })
}

func (g *GoClients) spawn(f func(*rand.Rand)) {
	rng := rand.New(rand.NewPCG(g.rng.Uint64(), 0))
	g.wg.Go(func() { f(rng) })
}

// repeat starts a caller.
func (g *GoClients) repeat(c *goClient, call func(*rand.Rand)) {
	g.callers.Add(1)
	g.spawn(func(rng *rand.Rand) {
		defer g.callers.Add(-1)
		for sleep(g.busy, c.untilTick(rng, 3)) {
			call(rng)
		}
	})
}

// useSessions opens three sessions at once, so that their keep-alives share batches.
func (g *GoClients) useSessions(c *goClient, rng *rand.Rand) {
	var wg sync.WaitGroup
	for range 3 {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		wg.Go(func() { g.useSession(c, rng) })
	}
	wg.Wait()
	sleep(g.busy, c.untilTick(rng, 20))
}

// useSession competes for a key in a new session.
func (g *GoClients) useSession(c *goClient, rng *rand.Rand) {
	s, err := c.OpenSession(g.ctx)
	if err != nil {
		if g.ctx.Err() == nil {
			c.gaveUp("open a session", err)
		}
		return
	}
	defer s.Close(g.ctx) // if that fails, the session expires
	if sleep(g.busy, c.untilTick(rng, 8)) {
		c.compete(g.ctx, g.busy, s, rng)
	}
}

// member takes part in the group. While the callers are busy, it sometimes leaves and joins again.
func (g *GoClients) member(c *goClient, rng *rand.Rand) {
	err := c.PutGroup(g.ctx, client.Group{Name: goGroup, Workloads: goWorkloads})
	for err == nil && g.ctx.Err() == nil {
		ctx, leave := context.WithCancel(g.ctx)
		stay := draw(rng, 10*time.Second, time.Minute)
		g.wg.Go(func() {
			if sleep(g.busy, stay) {
				leave()
			}
		})
		err = c.Join(ctx, client.Member{Group: goGroup}, func(ctx context.Context, _ string, l *client.Lease) error {
			c.r.count(countWorkloads)
			g.workloads.Add(1)
			defer g.workloads.Add(-1)
			for ctx.Err() == nil && l.Valid() && g.ctx.Err() == nil {
				c.Work(g.ctx, l, time.Hour, false)
			}
			if l.Token()%2 == 0 {
				c.Work(g.busy, l, 4*time.Second, true)
			}
			return nil
		})
		leave()
	}
	if g.ctx.Err() == nil {
		c.gaveUp("join the group", err)
	}
}

// goRecoveryBound is how long the clients may take to recover in a healthy cluster. A request
// that was lost in silence is repeated after its wait and its timeout, and a session expires
// within a TTL.
const goRecoveryBound = longWait + 35*time.Second

// Settle checks that the clients recover once all faults are healed, unless ctx is done first.
// Their sessions stay open, so a grant that a client has lost track of does not expire.
func (g *GoClients) Settle(ctx context.Context) {
	g.calm()
	r := g.net.r
	limited, cancel := context.WithTimeout(ctx, goRecoveryBound)
	defer cancel()
	err := g.settled(limited)
	for err != nil && sleep(limited, 250*time.Millisecond) {
		err = g.settled(ctx)
	}
	for i, c := range g.clients {
		if err != nil {
			break
		}
		var l *client.Lease
		if l, err = c.Acquire(limited, GoKeys[i]); err == nil {
			c.hold(limited, limited, l, time.Millisecond, false)
		}
	}
	if err != nil && ctx.Err() == nil {
		r.Found(clientsCheck, "%v after all faults were healed: %v", goRecoveryBound, err)
	}
}

// settled returns nil if all calls have returned, and the clients hold only workloads that run.
func (g *GoClients) settled(ctx context.Context) error {
	calls := g.callers.Load()
	leases, err := g.operator.leases(ctx)
	if err != nil {
		return err
	}
	for _, l := range leases {
		if l.Group == "" && l.Holder != nil && slices.ContainsFunc(g.clients, func(c *goClient) bool { return c.name == l.Holder.Name }) {
			return fmt.Errorf("%s still has token %d of %s, and no work runs under it", l.Holder.Name, l.Token, l.Key)
		}
	}
	if calls > 0 {
		return fmt.Errorf("%d calls have not returned", calls)
	}
	if n := int(g.workloads.Load()); n != len(goWorkloads) {
		return fmt.Errorf("%d of %d workloads run", n, len(goWorkloads))
	}
	return nil
}

// Close stops the workload, the clients and their network.
func (g *GoClients) Close() {
	g.cancel()
	g.wg.Wait()
	for _, c := range g.clients {
		_ = c.Close() // otherwise its sessions expire
	}
	g.net.Close()
}
