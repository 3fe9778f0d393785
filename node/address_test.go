package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport/memnet"
)

// ordinaryHost has routes, and a bridge whose address comes first and is the same on every host.
type ordinaryHost struct {
	*memnet.Host
	noList   bool // the process may not list the interfaces
	ownName  bool // the host's own name resolves to 127.0.1.1
	dnsDelay time.Duration
	dropUDP  *atomic.Bool
}

// bindAll makes a node listen on every address of h.
func (h ordinaryHost) bindAll(_ int, cfg *node.Config) {
	h.Host = cfg.Network.(*memnet.Host)
	cfg.Network, cfg.Bind = h, ":7400"
}

func (h ordinaryHost) LocalAddrs() ([]netip.Addr, error) {
	if h.noList {
		return nil, errors.ErrUnsupported
	}
	return []netip.Addr{netip.MustParseAddr("172.17.0.1"), netip.MustParseAddr(h.IP())}, nil
}

func (h ordinaryHost) SourceAddr(to netip.Addr) (netip.Addr, error) {
	if to.IsLoopback() || to.String() == "172.17.0.1" {
		return to, nil
	}
	if !to.IsPrivate() {
		return netip.Addr{}, errors.New("no default route")
	}
	return netip.ParseAddr(h.IP())
}

func (h ordinaryHost) Lookup(ctx context.Context, name string) ([]string, error) {
	if h.ownName && name == h.Name()+":7400" {
		return []string{"127.0.1.1:7400"}, nil
	}
	if _, err := netip.ParseAddrPort(name); err != nil && syncutil.Sleep(ctx, h.dnsDelay) != nil {
		return nil, ctx.Err()
	}
	return h.Host.Lookup(ctx, name)
}

func (h ordinaryHost) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, p, err := h.Host.Listen(strings.Replace(addr, h.Name(), "127.0.1.1", 1))
	if h.dropUDP != nil {
		p = lossySocket{p, h.dropUDP}
	}
	if addr == ":7400" {
		l = wildcardListener{l}
	}
	return l, p, err
}

type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv6unspecified, Port: 7400} }

type lossySocket struct {
	net.PacketConn
	drop *atomic.Bool
}

func (c lossySocket) WriteTo(b []byte, to net.Addr) (int, error) {
	if c.drop.Load() {
		return len(b), nil
	}
	return c.PacketConn.WriteTo(b, to)
}

// awaitGossip waits until every node has a recent report of every other, and its current address.
func awaitGossip(c *nodetest.Cluster) {
	time.Sleep(15 * time.Second) // earlier reports expire
	c.Until(30*time.Second, "every node knows every other", func() bool {
		for i := range c.Len() {
			all := c.Node(i).Members()
			if len(all) != c.Len() || c.Node(i).ReadyErr() != nil || slices.ContainsFunc(all, func(m node.Member) bool {
				host := c.Host(c.Index(m.NodeID))
				return m.Gossip != "alive" || m.Lag == nil || m.Addr != host+":7400" && m.Addr != net.JoinHostPort(c.Net.Host(host).IP(), "7400")
			}) {
				return false
			}
		}
		return true
	})
}

func TestAddress_LeadsToThePeersAndFollowsChanges(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(int, *node.Config){
		"bridge":            ordinaryHost{}.bindAll,
		"hidden interfaces": ordinaryHost{noList: true}.bindAll,
		"late join name": func(i int, cfg *node.Config) {
			ordinaryHost{}.bindAll(i, cfg)
			cfg.Join = []string{"late"}
		},
		"hidden interfaces and a late join name": func(i int, cfg *node.Config) {
			ordinaryHost{noList: true}.bindAll(i, cfg)
			cfg.Join = []string{"late"}
		},
		"first node has no join list": func(i int, cfg *node.Config) {
			ordinaryHost{}.bindAll(i, cfg)
			if cfg.BootstrapExpect = 0; i == 0 {
				cfg.Join, cfg.BootstrapExpect = nil, 1
			}
		},
		"advertised name": func(i int, cfg *node.Config) {
			ordinaryHost{}.bindAll(i, cfg)
			cfg.Advertise = fmt.Sprintf("n%d:7400", i+1)
		},
		"advertised name is loopback here": func(i int, cfg *node.Config) {
			ordinaryHost{ownName: true}.bindAll(i, cfg)
			cfg.Advertise = fmt.Sprintf("n%d:7400", i+1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				book, log := warningLog()
				c := nodetest.New(t, nodetest.Config{Edit: edit, Log: log})
				time.Sleep(5 * time.Second)
				c.Net.SetName("late", "10.0.0.1", "10.0.0.2", "10.0.0.3")
				awaitGossip(c)
				if lines := book.with(""); len(lines) > 0 {
					t.Errorf("warnings: %s", lines)
				}
				for offset := range 2 {
					i := (c.WaitLeader() + offset) % 3
					c.Move(i)
					awaitGossip(c)
					must(t, c.Node(i).Healthy())
				}
			})
		})
	}
}

func TestAddress_LossOfAFixedOneIsUnhealthy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Edit: func(i int, cfg *node.Config) {
			if i > 0 {
				cfg.Bind, cfg.Advertise = ":7400", cfg.Bind
			}
			if i == 2 {
				cfg.Network = hostBehindNAT{cfg.Network.(*memnet.Host)}
			}
		}})
		c.WaitReady()
		for i, kind := range []string{"bound", "advertised"} {
			ip := c.Net.Host(c.Host(i)).IP()
			c.Move(i)
			time.Sleep(2 * time.Second)
			want := "no longer has the " + kind + " address " + ip
			wantText(t, c.Node(i).Healthy(), want)
			wantText(t, fmt.Errorf("%q", c.Node(i).Warnings()), want)
			c.Net.SetAddr(c.Host(i), ip)
			time.Sleep(2 * time.Second)
			must(t, c.Node(i).Healthy())
		}
		must(t, c.Node(2).Healthy())
	})
}

type hostBehindNAT struct{ *memnet.Host }

func (hostBehindNAT) LocalAddrs() ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("192.168.0.2")}, nil
}

func TestAddress_BindNameThatIsLoopbackIsRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Idle: true, Unchecked: true, Edit: func(i int, cfg *node.Config) {
			ordinaryHost{}.bindAll(i, cfg)
			cfg.Bind, cfg.Join = "n1:7400", []string{"10.7.0.1"}
		}})
		c.Start(0)
		time.Sleep(5 * time.Second)
		wantText(t, c.Node(0).Healthy(), "n1:7400 resolves to 127.0.1.1")
	})
}

func TestAddress_LinkLocal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Idle: true, Edit: func(_ int, cfg *node.Config) {
			cfg.Bind = net.JoinHostPort(cfg.Network.(*memnet.Host).IP(), "7400")
		}})
		for i := range 3 {
			c.Net.SetAddr(c.Host(i), fmt.Sprintf("fe80::%d%%eth0", i+1))
			c.Start(i)
		}
		awaitGossip(c)
	})
}

func TestAddress_SlowDNSOnlyDelaysTheStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodetest.New(t, nodetest.Config{Edit: ordinaryHost{dnsDelay: 6 * time.Second}.bindAll}).WaitReady()
	})
}

func TestGossip_NodeAtANewAddressStaysAliveUntilItDies(t *testing.T) {
	testenv.SkipSlow(t)
	t.Parallel()
	for seed, away := range []time.Duration{0, 0, time.Second, time.Second, 3500 * time.Millisecond, 3500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := nodetest.New(t, nodetest.Config{Nodes: 5, Seed: uint64(seed)})
			c.WaitReady()
			time.Sleep(3 * time.Second)
			id := c.Node(4).ID()
			seenBy := func(i int) string {
				all := c.Node(i).Members()
				return all[slices.IndexFunc(all, func(m node.Member) bool { return m.NodeID == id })].Gossip
			}
			if seed%2 == 0 {
				c.Crash(4)
			} else {
				must(t, c.Stop(4))
			}
			time.Sleep(away)
			c.Move(4)
			c.Start(4)
			c.WaitReady()
			var alive [4]bool
			for range 300 {
				time.Sleep(50 * time.Millisecond)
				for i := range alive {
					state := seenBy(i)
					if alive[i] = alive[i] || state == "alive"; alive[i] && (state == "dead" || state == "left") {
						t.Fatalf("seed %d: node %d shows it as %s again", seed, i, state)
					}
				}
			}
			if slices.Contains(alive[:], false) {
				t.Errorf("seed %d: seen alive by %v", seed, alive)
			}
			c.Crash(4)
			c.Until(20*time.Second, "it shows as dead", func() bool { return seenBy(0) == "dead" })
		})
	}
}

func TestGossip_BlockedUDPIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var drop atomic.Bool
		book, log := warningLog()
		c := nodetest.New(t, nodetest.Config{Log: log, Edit: ordinaryHost{dropUDP: &drop}.bindAll})
		c.WaitReady()
		for _, step := range []struct {
			drop, warns    bool
			seconds, lines int
		}{{true, false, 7, 0}, {false, false, 3, 0}, {true, false, 7, 0}, {true, true, 30, 3}, {false, false, 3, 3}} {
			drop.Store(step.drop)
			time.Sleep(time.Duration(step.seconds) * time.Second)
			warnings, lines := c.Node(0).Warnings(), book.with("not over UDP")
			if strings.Contains(fmt.Sprint(warnings), "not over UDP") != step.warns || len(lines) != step.lines {
				t.Fatalf("%+v: warnings %q, log %q", step, warnings, lines)
			}
		}
		if metricValue(t, c.Node(0), "miw_gossip_send_failures_total", "probe") == 0 {
			t.Error("no probe was counted")
		}
	})
}

func TestAddress_UnreachableReplacementIsUnhealthy(t *testing.T) {
	t.Parallel()
	bubble(t, "leader", nodetest.Config{Edit: ordinaryHost{}.bindAll}, func(t *testing.T, c *nodetest.Cluster) {
		awaitGossip(c)
		i := c.WaitLeader()
		former := c.Net.Host(c.Host(i)).IP()
		c.Isolate(i)
		c.Move(i)
		time.Sleep(15 * time.Second)
		wantText(t, c.Node(i).Healthy(), "no longer has the advertised address "+former)
		c.Rejoin(i)
		awaitGossip(c)
		c.Isolate(i) // a partition alone is no reason for a restart
		time.Sleep(15 * time.Second)
		must(t, c.Node(i).Healthy())
	})
}

// aliasHost sends the packets for 10.0.0.1 to wherever that host is now.
type aliasHost struct {
	ordinaryHost
	now *atomic.Value
}

type aliasSocket struct {
	net.PacketConn
	now *atomic.Value
}

func (h aliasHost) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, p, err := h.ordinaryHost.Listen(addr)
	return l, aliasSocket{p, h.now}, err
}

func (c aliasSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	if ip, moved := c.now.Load().(string); moved && to.String() == "10.0.0.1:7400" {
		to = &net.UDPAddr{IP: net.ParseIP(ip), Port: 7400}
	}
	return c.PacketConn.WriteTo(b, to)
}

func TestGossip_MovesWhileTheFormerAddressResponds(t *testing.T) {
	t.Parallel()
	var now atomic.Value
	bubble(t, "three nodes", nodetest.Config{Edit: func(i int, cfg *node.Config) {
		ordinaryHost{}.bindAll(i, cfg)
		cfg.Network = aliasHost{cfg.Network.(ordinaryHost), &now}
	}}, func(t *testing.T, c *nodetest.Cluster) {
		awaitGossip(c)
		c.Move(0)
		now.Store(c.Net.Host(c.Host(0)).IP())
		awaitGossip(c)
		time.Sleep(30 * time.Second) // until then, a departure may concern the former address
		id := c.Node(0).ID()
		must(t, c.Stop(0))
		c.Until(20*time.Second, "its departure is known", func() bool {
			return slices.ContainsFunc(c.Node(1).Members(), func(m node.Member) bool { return m.NodeID == id && m.Gossip == "left" })
		})
	})
}
