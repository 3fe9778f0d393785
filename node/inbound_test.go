package node_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// firewalled is a cluster in which connections can be blocked by the direction of their dial.
type firewalled struct {
	*nodetest.Cluster
	rules  sync.Map // by route: whether established connections are blocked too
	logs   [5]lines
	leader int
	others []int
	term   uint64
}

type route struct {
	from int
	to   string
}

func withFirewall(t *testing.T, name string, nodes, voters int, test func(*testing.T, *firewalled)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := new(firewalled)
			c.Cluster = nodetest.New(t, nodetest.Config{Nodes: nodes, Voters: voters, Edit: func(i int, cfg *node.Config) {
				cfg.Network = filteredHost{cfg.Network.(*memnet.Host), &c.rules, i}
				cfg.Logger = slog.New(slog.NewTextHandler(&c.logs[i], nil))
			}})
			c.WaitReady()
			c.WaitVoters(min(nodes, voters))
			time.Sleep(5 * time.Second)
			c.leader = c.WaitLeader()
			c.term = c.Node(c.leader).Status().Term
			for i := 1; i < nodes; i++ {
				c.others = append(c.others, (c.leader+i)%nodes)
			}
			test(t, c)
		})
	})
}

func (c *firewalled) block(to int, established bool, from ...int) {
	for _, i := range from {
		c.rules.Store(route{i, c.Node(to).Addr()}, established)
	}
}

func (c *firewalled) wantSameLeader(t *testing.T) {
	t.Helper()
	if s := c.Node(c.leader).Status(); s.Role != node.RoleLeader || s.Term != c.term {
		t.Errorf("want the leader of term %d: %+v", c.term, s)
	}
}

type filteredHost struct {
	*memnet.Host
	rules *sync.Map
	index int
}

func (h filteredHost) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	if _, blocked := h.rules.Load(route{h.index, addr}); blocked {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	conn, err := h.Host.DialContext(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &filteredConn{Conn: conn, rules: h.rules, route: route{h.index, addr}}, nil
}

type filteredConn struct {
	net.Conn
	rules  *sync.Map
	route  route
	broken atomic.Bool
}

func (c *filteredConn) Write(b []byte) (int, error) {
	if established, ok := c.rules.Load(c.route); ok && established.(bool) || c.broken.Load() {
		c.broken.Store(true)
		return len(b), nil
	}
	return c.Conn.Write(b)
}

const portBlocked = "allow inbound TCP"

func TestInbound_BlockedLeaderResigns(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for phase := range 4 { // of the keep-alives
		size := 3 + phase%2*2
		withFirewall(t, fmt.Sprint(phase), size, size, func(t *testing.T, c *firewalled) {
			time.Sleep(time.Duration(phase) * node.DefaultRenewInterval / 4)
			kept := keepSessions(t, c.Node(c.others[0]), c.Node(c.others[1]))
			c.block(c.leader, true, c.others...)
			time.Sleep(40 * time.Second)
			kept()
			if s := c.Node(c.others[0]).Status(); s.Term != c.term+1 || !s.Ready || s.Quorum.FailureTolerance() != size/2-1 {
				t.Errorf("want one election after term %d, and a lower tolerance: %+v", c.term, s)
			}
			wantText(t, c.Node(c.leader).ReadyErr(), portBlocked)
			if got := c.logs[c.leader].count(portBlocked); got != 1 {
				t.Errorf("logged the cause %d times, want once", got)
			}
			c.rules.Clear()
			time.Sleep(20 * time.Second)
			wantHealthy(t, c.Cluster, size/2)
		})
	}
}

// A leader stays if no other node could serve a majority.
func TestInbound_LeaderWithoutSuccessorStays(t *testing.T) {
	t.Parallel()
	stays := func(t *testing.T, c *firewalled) {
		defer keepSessions(t, c.Node(c.leader))()
		c.block(c.leader, true, c.others...)
		time.Sleep(30 * time.Second)
		c.wantSameLeader(t)
		wantText(t, c.Node(c.leader).Warnings(), portBlocked)
	}
	withFirewall(t, "two voters", 2, 3, stays)
	withFirewall(t, "one voter with learners", 3, 1, stays)
	withFirewall(t, "followers cannot dial", 3, 3, func(t *testing.T, c *firewalled) {
		c.block(c.others[0], true, c.others[1])
		c.block(c.others[1], true, c.others[0])
		stays(t, c)
	})
}

// The fault of one follower lowers the tolerance everywhere, and the leader does not blame its port.
func TestInbound_FaultOfOneFollower(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	const link = "cannot open a connection to voter"
	for name, test := range map[string]struct {
		block   func(*firewalled)
		warning string // on others[0]
	}{
		"port blocked":            {func(c *firewalled) { c.block(c.others[0], true, c.leader, c.others[1]) }, portBlocked},
		"new connections blocked": {func(c *firewalled) { c.block(c.others[0], false, c.leader, c.others[1]) }, link},
		"cannot dial the leader":  {func(c *firewalled) { c.block(c.leader, true, c.others[0]) }, link},
		"cut from the other":      {func(c *firewalled) { c.Cut(c.others[0], c.others[1]) }, link},
	} {
		withFirewall(t, name, 3, 3, func(t *testing.T, c *firewalled) {
			test.block(c)
			time.Sleep(time.Minute)
			for range 20 {
				time.Sleep(time.Second)
				wantTolerance(t, c.Cluster, 0)
			}
			c.wantSameLeader(t)
			wantText(t, c.Node(c.others[0]).Warnings(), test.warning)
			if c.logs[c.leader].count(portBlocked) > 0 {
				t.Error("the leader blames its own port")
			}
			c.rules.Clear()
			c.Net.HealAll()
			time.Sleep(20 * time.Second)
			wantHealthy(t, c.Cluster, 1)
		})
	}
}

func TestInbound_SlowClusterIsNotBlocked(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for _, delay := range []time.Duration{0, 150 * time.Millisecond, 600 * time.Millisecond, 1500 * time.Millisecond} {
		withFirewall(t, delay.String(), 3, 3, func(t *testing.T, c *firewalled) {
			c.Net.SetDefault(delay, delay/4, 0)
			time.Sleep(70 * time.Second)
			for i := range 3 {
				if l := &c.logs[i]; l.count(portBlocked)+l.count("resigning")+l.count("cannot open a connection") > 0 {
					t.Errorf("node %d reports a blocked connection", i)
				}
			}
			c.Net.SetDefault(0, 0, 0)
		})
	}
}
