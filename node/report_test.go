package node_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// memberAs returns node j as node i sees it.
func memberAs(t *testing.T, c *nodetest.Cluster, i, j int) node.Member {
	t.Helper()
	for _, m := range c.Node(i).Members() {
		if m.NodeID == c.Node(j).ID() {
			return m
		}
	}
	t.Fatalf("node %d does not know node %d", i, j)
	return node.Member{}
}

const unknownLag = -1

// expectLag checks the lag of node j as each of the observers sees it.
func expectLag(t *testing.T, c *nodetest.Cluster, when string, j, want int, observers ...int) {
	t.Helper()
	for _, i := range observers {
		got := unknownLag
		if lag := memberAs(t, c, i, j).Lag; lag != nil {
			got = int(*lag)
		}
		if got != want {
			t.Fatalf("%s: node %d sees node %d with lag %d, want %d", when, i, j, got, want)
		}
	}
}

// appendEntries commits count entries through node i.
func appendEntries(t *testing.T, c *nodetest.Cluster, i, count int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range count {
		if _, err := c.Node(i).Submit(ctx, &fsm.CloseSession{SessionId: "no-session-has-this-id", Reason: fsm.CloseCrashed}); err != nil && fsm.CodeOf(err) != fsm.CodeSessionExpired {
			t.Error(err)
			return
		}
	}
}

func TestMembers_NoLagWhenCaughtUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Seed: 1})
		c.Net.SetDefault(20*time.Millisecond, 5*time.Millisecond, 0)
		c.WaitReady()
		leader := c.WaitLeader()
		time.Sleep(5 * time.Second)
		watch := func(when string) {
			for range 50 {
				time.Sleep(100 * time.Millisecond)
				for j := range 3 {
					expectLag(t, c, when, j, 0, 0, 1, 2)
				}
			}
		}
		watch("idle")
		before := c.Node(leader).View().Revision()
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() { appendEntries(t, c, leader, 120) })
		watch("busy")
		if n := c.Node(leader).View().Revision() - before; n < 50 {
			t.Errorf("only %d entries were written", n)
		}
	})
}

// Every node sees the lag of a member whose disk hangs, that member included.
func TestMembers_LagWhileReplicationIsBlocked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var blocked atomic.Int32
		blocked.Store(-1)
		disk := make(chan struct{})
		c := nodetest.New(t, nodetest.Config{Seed: 2, Timing: node.Timing{SessionTTL: time.Minute}, Seams: func(i int, h *failpoint.Hooks) {
			h.LogStore = func(int) error {
				if int(blocked.Load()) == i {
					<-disk
				}
				return nil
			}
		}})
		unblock := sync.OnceFunc(func() { close(disk) })
		defer unblock()
		c.WaitReady()
		leader := c.WaitLeader()
		slow, other := (leader+1)%3, (leader+2)%3
		appendEntries(t, c, leader, 1) // the lag is counted from the last command
		time.Sleep(5 * time.Second)
		blocked.Store(int32(slow))
		for _, total := range []int{10, 20} {
			appendEntries(t, c, leader, 10)
			time.Sleep(5 * time.Second)
			expectLag(t, c, "blocked", slow, total, 0, 1, 2)
			expectLag(t, c, "blocked", leader, 0, 0, 1, 2)
			expectLag(t, c, "blocked", other, 0, 0, 1, 2)
		}
		unblock()
		c.Converge()
		time.Sleep(3 * time.Second)
		expectLag(t, c, "unblocked", slow, 0, 0, 1, 2)
	})
}

// A minority has no way to tell how far behind it is, although its replicas agree.
func TestMembers_LagUnknownAcrossPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 5, Seed: 3})
		c.WaitReady()
		leader := c.WaitLeader()
		a, b := (leader+1)%5, (leader+2)%5
		time.Sleep(6 * time.Second)
		for i := range 5 {
			if i != a && i != b {
				c.Cut(i, a)
				c.Cut(i, b)
			}
		}
		appendEntries(t, c, leader, 10)
		time.Sleep(20 * time.Second)
		expectLag(t, c, "cut off", a, unknownLag, leader, a, b)
		expectLag(t, c, "cut off", leader, unknownLag, a, b)
		expectLag(t, c, "cut off", leader, 0, leader)
		if m := memberAs(t, c, leader, a); m.Gossip != "dead" || m.Release != "(devel)" {
			t.Errorf("got %+v, want a dead member with its last release", m)
		}
	})
}

func TestMembers_Certificates(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		if err := transport.NewCA(dir); err != nil {
			t.Fatal(err)
		}
		var certs []*transport.TLS
		for i := range 3 {
			id := fmt.Sprint("n", i)
			in := func(name string) string { return filepath.Join(dir, id, name) }
			if err := transport.NewNodeCert(dir, id, nil, in("")); err != nil {
				t.Fatal(err)
			}
			cert, err := transport.LoadTLS(in("ca.crt"), in("node.crt"), in("node.key"))
			if err != nil {
				t.Fatal(err)
			}
			if certs = append(certs, cert); i == 0 {
				time.Sleep(time.Until(cert.NotAfter()) - 10*day)
			}
		}
		key := transport.NewGossipKey()
		c := nodetest.New(t, nodetest.Config{Seed: 4, Edit: func(i int, cfg *node.Config) {
			cfg.ID, cfg.TLS, cfg.GossipKey = fmt.Sprint("n", i), certs[i], key
		}})
		c.WaitReady()
		now := time.Now().Truncate(time.Second)
		setAPI := func(i int, age, left time.Duration) {
			c.Node(i).SetAPICertificate(func() *x509.Certificate {
				return &x509.Certificate{NotBefore: now.Add(-age), NotAfter: now.Add(left)}
			})
		}
		expect := func(j int, expires time.Time, warning string) {
			t.Helper()
			time.Sleep(3 * time.Second)
			for i := range 3 {
				if m := memberAs(t, c, i, j); !m.CertificateExpiresAt.Equal(expires) || m.CertificateExpiring != (warning != "") {
					t.Errorf("node %d sees %+v, want the expiry %v and the warning %q", i, m, expires, warning)
				}
			}
			if got := strings.Join(c.Node(j).Warnings(), "\n"); !strings.Contains(got, warning) || warning == "" && strings.Contains(got, "certificate") {
				t.Errorf("node %d warns %q, want %q", j, got, warning)
			}
		}
		expect(0, certs[0].NotAfter(), "the TLS certificate is valid only until")
		expect(1, certs[1].NotAfter(), "")
		setAPI(0, 0, day) // expires first, but is new
		expect(0, certs[0].NotAfter(), "the TLS certificate is valid only until")
		setAPI(1, 10*day, day)
		expect(1, now.Add(day), "the API certificate is valid only until")
		setAPI(1, 0, 2*day) // renewed
		expect(1, now.Add(2*day), "")
	})
}
