package lease_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/testing/fakecluster"
	"github.com/miwnode/miwnode/transport"
)

// A client's keep-alive waits for the local replica. It fails once the session is gone.
func TestKeepAlive_Client(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		n.OpenSession()
		n.Must(&fsm.OpenSession{SessionId: "client", TtlMs: 3000, Name: "a client", ViaNodeId: n.ID})
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: "client"}).Token
		state := func() fsm.LeaseState {
			l, ok := n.Machine.View().Lease("k")
			if !ok || l.Token != token {
				t.Fatalf("the lease is %+v, want token %d", l, token)
			}
			return l.State
		}
		for range 10 {
			time.Sleep(2 * time.Second)
			a, err := n.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "client")
			if err != nil {
				t.Fatal(err)
			}
			if a.TTL != 3*time.Second || a.TrustedFor != 2*time.Second || state() != fsm.Held {
				t.Fatalf("answer %+v", a)
			}
		}
		// After a revoke, the response waits for the lagging replica.
		n.SetLag(true)
		c.Nodes[0].Must(&fsm.Revoke{Key: "k", Token: token})
		if _, err := n.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "client"); !errors.Is(err, fsm.ErrNoQuorum) {
			t.Errorf("answer of a replica that has not seen the revoke: %v, want none", err)
		}
		n.SetLag(false)
		a, err := n.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "client")
		if err != nil || state() != fsm.Revoked {
			t.Errorf("answer %+v, %v; want the lease as revoked", a, err)
		}
		// Through another node, too, and across an election.
		c.Elect(2)
		if _, err := c.Nodes[0].Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "client"); err != nil {
			t.Errorf("through another node: %v", err)
		}
		time.Sleep(4 * time.Second)
		if _, err := n.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), "client"); !errors.Is(err, fsm.ErrSessionExpired) {
			t.Errorf("after its TTL: %v, want ErrSessionExpired", err)
		}
	})
}

func TestKeepAlive_OneSessionDoesNotHoldUpItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		n.OpenSession()
		n.Must(&fsm.OpenSession{SessionId: "revoked", TtlMs: 3000})
		n.Must(&fsm.OpenSession{SessionId: "unchanged", TtlMs: 3000})
		token := n.Must(&fsm.Acquire{Key: "k", SessionId: "revoked"}).Token
		n.SetLag(true)
		c.Nodes[0].Must(&fsm.Revoke{Key: "k", Token: token})
		began, got := time.Now(), make([]error, 3)
		n.Service.KeepAlives.SendAll(fakecluster.TimeoutIn(t, time.Second), []string{"revoked", "unknown", "unchanged"},
			func(i int, _ lease.KeepAliveResponse, err error) { got[i] = err })
		if !errors.Is(got[0], fsm.ErrNotReady) || !errors.Is(got[1], fsm.ErrSessionExpired) || got[2] != nil || time.Since(began) > 50*time.Millisecond {
			t.Errorf("got %v after %v; want not ready, expired and renewed within 50ms", got, time.Since(began))
		}
	})
}

// One request carries the keep-alives of all sessions of a node that wait.
func TestKeepAlive_OneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakecluster.New(t, 3)
		n := c.Nodes[1]
		n.OpenSession()
		var ids []string
		for i := range 100 {
			ids = append(ids, fmt.Sprintf("%032x", i))
			n.Must(&fsm.OpenSession{SessionId: ids[i], TtlMs: 3000})
		}
		var requests atomic.Int32
		c.Mu.Lock()
		c.Delay = 10 * time.Millisecond
		c.Before = func(_ *fakecluster.Node, m transport.Method) error {
			if m == protocol.MethodKeepAlive {
				requests.Add(1)
			}
			return nil
		}
		c.Mu.Unlock()
		var wg sync.WaitGroup
		for _, id := range ids {
			wg.Go(func() {
				if _, err := n.Service.KeepAlives.Send(fakecluster.TimeoutIn(t, time.Second), id); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if got := requests.Load(); got > 4 {
			t.Errorf("%d requests for 100 sessions, want the first few and one for the rest", got)
		}
	})
}

// A new leader of a slow cluster holds a keep-alive, and confirms it only if it begins to serve.
func TestKeepAlive_WaitsForANewLeaderToServe(t *testing.T) {
	for name, tt := range map[string]struct {
		then func(*fakecluster.Cluster)
		want error
		took time.Duration
	}{
		"serves":       {func(c *fakecluster.Cluster) { c.Elect(1) }, nil, 500 * time.Millisecond},
		"is deposed":   {func(c *fakecluster.Cluster) { c.Elect(2) }, fsm.ErrNotReady, 500 * time.Millisecond},
		"never serves": {func(*fakecluster.Cluster) {}, fsm.ErrNotReady, fakecluster.Timing.RaftTimeout + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			slow := &latency.Meter{Limit: time.Second}
			slow.Observe(time.Second)
			c := fakecluster.New(t, 3, func(_ int, cfg *protocol.Config) { cfg.Latency = slow })
			q, elected := &nodepb.KeepAliveRequest{SessionIds: []string{c.Nodes[2].OpenSession()}}, c.Nodes[1]
			c.Mu.Lock()
			elected.LeaderTerm = elected.RaftTerm + 1
			c.Mu.Unlock()
			began := time.Now()
			time.AfterFunc(500*time.Millisecond, func() { tt.then(c) })
			_, err := elected.Service.HandleKeepAlive(t.Context(), transport.Identity{}, q)
			if took := time.Since(began); !errors.Is(err, tt.want) || took.Truncate(100*time.Millisecond) != tt.took {
				t.Errorf("the leader %s: %v after %v, want %v after %v", name, err, took, tt.want, tt.took)
			}
		})
	}
}
