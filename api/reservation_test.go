package api_test

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// The tests of this file sleep in a bubble.

const longSession = `{"ttl":"60s"}`

// slowDisk takes 20 ms for a write.
type slowDisk struct{ api.Node }

func (n slowDisk) Propose(ctx context.Context, op fsm.Op, opts ...node.ProposeOption) (*fsm.Result, error) {
	time.Sleep(20 * time.Millisecond)
	return n.Node.Propose(ctx, op, opts...)
}

// smallListener has 16 connections, and so room for 14 sessions.
type smallListener struct {
	node   api.Node
	client func() *testAPI // with connections of its own
}

func onSmallListener(t *testing.T, test func(*testing.T, smallListener)) {
	synctest.Test(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Seed: 1})
		c.WaitReady()
		dial := api.ServeInMemory(t, api.LimitedServer(t, slowDisk{c.Node(0)}, api.WithMaxConnections(16)))
		t.Cleanup(func() { time.Sleep(time.Second) }) // abandoned acquires are withdrawn
		test(t, smallListener{c.Node(0), func() *testAPI {
			return &testAPI{t: t, url: "http://node", http: &http.Client{Transport: &http.Transport{DialContext: dial}}}
		}})
	})
}

// wantAdmitted lets n new clients open a session at once.
func (l smallListener) wantAdmitted(t *testing.T, want, n int) {
	t.Helper()
	var admitted atomic.Int64
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			if resp, err := l.client().try(t.Context(), "POST", "/v1/sessions", longSession); err == nil && resp.status == 201 {
				admitted.Add(1)
			}
		})
	}
	if wg.Wait(); admitted.Load() != int64(want) {
		t.Errorf("%d of %d sessions were admitted, want %d", admitted.Load(), n, want)
	}
}

func TestReservation_Burst(t *testing.T) {
	onSmallListener(t, func(t *testing.T, l smallListener) { l.wantAdmitted(t, 14, 40) })
}

func TestReservation_CountsAfterAWatchTakesItsConnection(t *testing.T) {
	onSmallListener(t, func(t *testing.T, l smallListener) {
		for range 5 {
			c := l.client()
			c.watch(l.node, c.session(longSession))
			synctest.Wait()
		}
		l.wantAdmitted(t, 9, 40)
		time.Sleep(5100 * time.Millisecond) // without keep-alives
		l.wantAdmitted(t, 14, 40)
	})
}

func TestReservation_CountsAfterItHasYieldedToWaiters(t *testing.T) {
	onSmallListener(t, func(t *testing.T, l smallListener) {
		holder := l.client()
		holder.call("POST", "/v1/leases/acquire", acquireBody("k", holder.session(longSession))).ok(200)
		bodies := map[*testAPI]string{}
		for range 8 {
			c := l.client()
			bodies[c] = acquireBody("k", c.session(longSession), "wait", "1s")
		}
		var wg sync.WaitGroup
		for c, body := range bodies {
			wg.Go(func() { _, _ = c.try(t.Context(), "POST", "/v1/leases/acquire", body) })
		}
		synctest.Wait()
		l.wantAdmitted(t, 0, 1) // the waiters leave room for six reservations
		wg.Wait()
		l.wantAdmitted(t, 5, 40)
	})
}

func TestReservation_EndsWithItsSession(t *testing.T) {
	onSmallListener(t, func(t *testing.T, l smallListener) {
		closed := l.client()
		closed.call("DELETE", "/v1/sessions/"+closed.session(longSession), "").ok(204)
		displaced := l.client()
		session := displaced.session(longSession)
		watch := displaced.watch(l.node, session)
		synctest.Wait()
		displaced.call("DELETE", "/v1/sessions/"+session, "").ok(204)
		(<-watch).ok(200)
		l.client().call("POST", "/v1/sessions", `{"ttl":"60s","name":"`+strings.Repeat("x", 5000)+`"}`).refused(400, "invalid_argument", "name")
		l.wantAdmitted(t, 14, 40)
	})
}

func TestReservation_StaysForAnotherSessionOfItsConnection(t *testing.T) {
	onSmallListener(t, func(t *testing.T, l smallListener) {
		c := l.client()
		c.session(longSession)
		c.call("DELETE", "/v1/sessions/"+c.session(longSession), "").ok(204)
		l.wantAdmitted(t, 13, 40)
	})
}
