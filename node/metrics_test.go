package node_test

import (
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// firewall is a network that can refuse to send packets.
type firewall struct {
	transport.Network
	closed *atomic.Bool
}

func (f firewall) Listen(addr string) (net.Listener, net.PacketConn, error) {
	l, p, err := f.Network.Listen(addr)
	return l, firewalledSocket{p, f.closed}, err
}

type firewalledSocket struct {
	net.PacketConn
	closed *atomic.Bool
}

func (s firewalledSocket) WriteTo(b []byte, addr net.Addr) (int, error) {
	if s.closed.Load() {
		return 0, syscall.EPERM
	}
	return s.PacketConn.WriteTo(b, addr)
}

func TestMetrics_GossipSendFailures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var closed atomic.Bool
		c := nodetest.New(t, nodetest.Config{Edit: func(i int, cfg *node.Config) {
			if i == 0 {
				cfg.Network = firewall{cfg.Network, &closed}
			}
		}})
		c.WaitReady()
		time.Sleep(5 * time.Second)
		during := func(fault func()) (packets, streams float64) {
			const name = "miw_gossip_send_failures_total"
			packets, streams = metricValue(t, c.Node(0), name, "packet"), metricValue(t, c.Node(0), name, "stream")
			fault()
			time.Sleep(10 * time.Second)
			return metricValue(t, c.Node(0), name, "packet") - packets, metricValue(t, c.Node(0), name, "stream") - streams
		}
		if packets, streams := during(func() {}); packets != 0 || streams != 0 {
			t.Errorf("healthy: %v packets and %v streams failed", packets, streams)
		}
		if packets, streams := during(func() { c.Crash(2) }); packets != 0 || streams == 0 {
			t.Errorf("with a dead peer: %v packets and %v streams failed, want only streams", packets, streams)
		}
		if packets, _ := during(func() { closed.Store(true) }); packets == 0 {
			t.Error("behind a firewall: no packet failed")
		}
	})
}

func TestMetrics_FailingWork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		hash, puts, err := fsm.NewCatalog([]fsm.Spec{{Key: "a", Weight: 1}, {Key: "b", Weight: 1}, {Key: "c", Weight: 1}})
		must(t, err)
		submit(t, c, 0, puts[0])
		submit(t, c, 0, &fsm.PutGroup{Group: "g", CatalogHash: hash, Settings: &fsm.GroupSettings{Assigner: "sticky", Rebalance: "graceful"}})
		session, err := c.Node(0).Session(c.Context(time.Second))
		must(t, err)
		fail := func(key string) {
			submit(t, c, 0, &fsm.Release{Key: key, SessionId: session, Token: acquire(t, c, 0, key), Failure: "exit status 1"})
		}
		want := func(value float64, name string, labels ...string) {
			t.Helper()
			synctest.Wait()
			if got := metricValue(t, c.Node(0), name, labels...); got != value {
				t.Errorf("%s%v is %v, want %v", name, labels, got, value)
			}
		}
		want(3, "miw_workloads", "g", "inactive")
		want(0, "miw_workloads", "g", "failed")

		submit(t, c, 0, &fsm.JoinGroup{Group: "g", SessionId: session, All: true, Embedded: true})
		planner := acquire(t, c, 0, fsm.PlannerKey("g"))
		grant := func() uint64 {
			g, _ := c.Node(0).View().Group("g")
			submit(t, c, 0, &fsm.PlanGroup{
				Group: "g", PlannerToken: planner, Inputs: g.Inputs,
				Instances: []string{c.Node(0).InstanceID()}, Assignments: []*fsm.Assignment{{Workload: "a"}},
			})
			l, _ := c.Node(0).View().Lease("g/a")
			return l.Token
		}
		submit(t, c, 0, &fsm.Release{Key: "g/a", SessionId: session, Token: grant(), Failure: "exit status 1"})
		want(1, "miw_workloads", "g", "failed")
		want(1, "miw_workloads_failing", "g")
		grant()
		want(1, "miw_workloads", "g", "active")
		want(1, "miw_workloads_failing", "g")
		submit(t, c, 0, &fsm.SetPause{Group: "g", Workload: "a", Paused: true})
		want(0, "miw_workloads_failing", "g")

		want(0, "miw_singleton_failures_total")
		fail("mailer")
		fail("g/unwanted")
		want(2, "miw_singleton_failures_total")
		term := metricValue(t, c.Node(0), "miw_raft_term")
		c.Restart(0)
		c.WaitReady()
		want(0, "miw_singleton_failures_total")
		want(term+1, "miw_raft_term")
	})
}

func TestMetrics_StateBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1})
		c.WaitReady()
		acquire(t, c, 0, "k")
		leases := metricValue(t, c.Node(0), "miw_state_bytes", "leases")
		used := metricValue(t, c.Node(0), "miw_state_budget_used_bytes", "total")
		if limit := metricValue(t, c.Node(0), "miw_state_budget_bytes", "total"); leases <= 0 || used <= leases || limit < 100*used {
			t.Errorf("leases use %v bytes, and the state %v of %v", leases, used, limit)
		}
	})
}

func TestMetrics_DiskSpace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newDiskCluster(t, 1)
		c.usedMiB[0].Store(16)
		must(t, c.write(0, time.Second))
		if free, size := metricValue(t, c.Node(0), "miw_disk_free_bytes"), metricValue(t, c.Node(0), "miw_disk_size_bytes"); free != 48<<20 || size != 64<<20 {
			t.Errorf("%v of %v bytes are free, want 48 of 64 MiB", free, size)
		}
	})
}

// metricValue returns a counter or gauge. The label values are in the order of their names.
func metricValue(t *testing.T, n *node.Node, name string, labels ...string) float64 {
	t.Helper()
	families, err := n.Metrics().Gather()
	must(t, err)
	for _, f := range families {
		for _, m := range f.Metric {
			var values []string
			for _, l := range m.Label {
				values = append(values, l.GetValue())
			}
			if f.GetName() == name && slices.Equal(values, labels) {
				return m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	t.Fatalf("no metric %s%v", name, labels)
	return 0
}
