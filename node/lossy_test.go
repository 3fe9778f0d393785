package node_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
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
	"github.com/miwnode/miwnode/transport"
)

// The tests in this file sleep in a bubble.

// withLearner returns three voters and one learner, which is node 3.
func withLearner(t *testing.T, seed uint64) *nodetest.Cluster {
	c := nodetest.New(t, nodetest.Config{Nodes: 3, Voters: 3, Seed: seed})
	c.WaitVoters(3)
	c.WaitReady(c.Add())
	time.Sleep(10 * time.Second)
	return c
}

// sessionEnding returns the channel that is closed when the current session of node i is lost.
func sessionEnding(t *testing.T, c *nodetest.Cluster, i int) <-chan struct{} {
	id, err := c.Node(i).Session(c.Context(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	return c.Node(i).Holder().SessionByID(id).Ending().Done()
}

// countLostSessions returns how many sessions node i loses within d.
func countLostSessions(t *testing.T, c *nodetest.Cluster, i int, d time.Duration) (lost int) {
	end := time.After(d)
	for {
		select {
		case <-sessionEnding(t, c, i):
			lost++
		case <-end:
			return lost
		}
	}
}

// At 40% loss in each direction, a session is sometimes lost by chance: every retransmission of a keep-alive
// can fail, or every attempt of raft to reconnect. That happens about 0.15 times in ten minutes. A correct node
// exceeds the limits in less than one of 100,000 runs. Without spare connections it loses ten times as many
// sessions, and five times as many if keep-alives end when raft loses the leader.
func TestLossyLink_RarelyLosesTheSession(t *testing.T) {
	duration, limit := 5*time.Hour, 17
	if testing.Short() {
		duration, limit = 10*time.Minute, 4
	}
	synctest.Test(t, func(t *testing.T) {
		c := withLearner(t, 1)
		for i := range 3 {
			c.Net.SetLoss(c.Host(3), c.Host(i), 0.4)
			c.Net.SetLoss(c.Host(i), c.Host(3), 0.4)
		}
		lost := countLostSessions(t, c, 3, duration)
		if t.Logf("%d sessions were lost in %v", lost, duration); lost > limit {
			t.Errorf("want at most %d", limit)
		}
	})
}

func TestFlappingLink_KeepsTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withLearner(t, 1)
		ending := sessionEnding(t, c, 3)
		for i := range 150 {
			c.Isolate(3)
			time.Sleep(2*time.Second + time.Duration(i)*time.Millisecond)
			c.Rejoin(3)
			time.Sleep(2 * time.Second)
		}
		if syncutil.IsClosed(ending) {
			t.Error("the session was lost")
		}
	})
}

// stallingNetwork can discard all that a node writes to the connections which it has dialed so far.
type stallingNetwork struct {
	transport.Network
	stalls *atomic.Int32
}

func (n stallingNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, addr)
	if err != nil {
		return nil, err
	}
	return stallingConn{Conn: conn, stalls: n.stalls, stallsAtDial: n.stalls.Load()}, nil
}

type stallingConn struct {
	net.Conn
	stalls       *atomic.Int32
	stallsAtDial int32
}

func (c stallingConn) Write(b []byte) (int, error) {
	if c.stalls.Load() > c.stallsAtDial {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// Ensures that a keep-alive does not wait for the retransmissions of one connection.
func TestStalledConnection_DelaysNoKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stalls atomic.Int32
		c := nodetest.New(t, nodetest.Config{Nodes: 3, Voters: 3, Edit: func(i int, cfg *node.Config) {
			if i == 3 {
				cfg.Network = stallingNetwork{cfg.Network, &stalls}
			}
		}})
		c.WaitVoters(3)
		c.WaitReady(c.Add())
		time.Sleep(10 * time.Second)
		id, err := c.Node(3).Session(c.Context(time.Minute))
		must(t, err)

		stalls.Add(1)
		if err := c.Node(3).Holder().SessionByID(id).Confirm(c.Context(900 * time.Millisecond)); err != nil {
			t.Errorf("no keep-alive is confirmed: %v", err)
		}
	})
}

// Ensures that keep-alives continue while raft's heartbeats are missing, but not for good.
func TestLostHeartbeats(t *testing.T) {
	withFirewall(t, "learner", 4, 3, func(t *testing.T, c *firewalled) {
		i := slices.IndexFunc([]int{0, 1, 2, 3}, func(i int) bool { return c.Node(i).Status().Role == node.RoleLearner })
		n := c.Node(i)
		id, _ := n.Session(t.Context())
		c.block(i, true, 0, 1, 2, 3)
		c.Until(5*time.Second, "raft to lose its leader", func() bool { return n.Status().LeaderID == "" })
		if err := n.Holder().SessionByID(id).Confirm(c.Context(time.Second)); err != nil {
			t.Errorf("no keep-alive is confirmed: %v", err)
		}
		c.Until(16*time.Second, "the session to expire", func() bool { _, live := c.Node(c.leader).View().Session(id); return !live })
	})
}

// rpcCounter counts the open connections that a node without TLS has dialed for calls.
type rpcCounter struct {
	transport.Network
	open *atomic.Int32
}

func (n rpcCounter) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &countedConn{Conn: conn, open: n.open}, nil
}

type countedConn struct {
	net.Conn
	open    *atomic.Int32
	counted atomic.Bool
}

func (c *countedConn) Write(b []byte) (int, error) {
	if bytes.HasPrefix(b, []byte("MIW1C")) && !c.counted.Swap(true) {
		c.open.Add(1)
	}
	return c.Conn.Write(b)
}

func (c *countedConn) Close() error {
	if c.counted.Swap(false) {
		c.open.Add(-1)
	}
	return c.Conn.Close()
}

// Ensures that keep-alives use one connection unless packets are lost, however distant the leader is.
func TestHealthyLink_OpensNoSpareConnection(t *testing.T) {
	testenv.SkipSlow(t)
	for _, delay := range []time.Duration{time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond, 600 * time.Millisecond} {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var open atomic.Int32
				c := nodetest.New(t, nodetest.Config{Nodes: 3, Voters: 3, Edit: func(i int, cfg *node.Config) {
					if i == 3 {
						cfg.Network = rpcCounter{cfg.Network, &open}
					}
				}})
				c.WaitVoters(3)
				i := c.Add()
				c.WaitReady(i)
				for voter := range 3 {
					c.Net.SetDelay(c.Host(i), c.Host(voter), delay, delay/5)
					c.Net.SetDelay(c.Host(voter), c.Host(i), delay, delay/5)
				}
				time.Sleep(5 * time.Minute) // a sudden delay looks like a loss
				for range 60 {
					if time.Sleep(5 * time.Second); open.Load() > 3 {
						t.Fatalf("the learner has %d connections for calls, want at most one to each voter", open.Load())
					}
				}
			})
		})
	}
}

func TestStatus_NamesTheUnreachableLeader(t *testing.T) {
	testenv.SkipSlow(t)
	for _, role := range []string{"voter", "learner"} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(role, " restart=", restart), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := withLearner(t, 1)
					leader, i := c.WaitLeader(), 3
					if role == "voter" {
						i = (leader + 1) % 3
					}
					if c.Cut(i, leader); restart {
						c.Crash(i)
						c.Start(i)
					}
					time.Sleep(10 * time.Second)
					for range 20 {
						time.Sleep(7 * time.Second)
						if err := c.Node(i).ReadyErr(); err == nil || !strings.Contains(err.Error(), "cannot reach "+c.Node(leader).ID()+" at ") {
							t.Fatalf("the node reports %v", err)
						}
					}
				})
			})
		}
	}
}
