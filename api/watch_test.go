package api_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/api"
)

func TestWatch(t *testing.T) {
	g := newGroupFixture(t, threeShards)
	other, _ := g.member("other")
	began := g.node.View().Revision()
	quiet := func(session string, since uint64) {
		t.Helper()
		if a := g.call("GET", fmt.Sprintf("/v1/sessions/%s/watch?timeout=1ms&since=%d", session, since), "").ok(200); a.at("changed_revision") != nil {
			t.Errorf("got %s, want no change", a.raw)
		}
	}
	token := g.call("POST", "/v1/leases/acquire", acquireBody("k", g.session)).ok(200).number("token")
	quiet(g.session, began)
	for _, change := range []func(){
		func() { g.plan(g.instance, "a", "b") },
		func() { g.call("POST", "/v1/groups/shards/pause", `{"workload":"a"}`) },
		func() { g.call("POST", "/v1/leases/revoke", tokenBody("k", token)) },
		func() { g.call("DELETE", "/v1/sessions/"+g.session, "") },
	} {
		before := g.node.View().Revision()
		quiet(g.session, before)
		watch := g.watch(g.node, g.session)
		awaitMetric(t, g.node, "miw_api_watches 1")
		change()
		if a := (<-watch).ok(200); a.number("changed_revision") <= before {
			t.Errorf("got %s, want a change after %d", a.raw, before)
		}
	}
	quiet(other, began)
	quiet("not-replicated-yet", began+1000)
	g.call("GET", "/v1/sessions/s/watch?since=x", "").refused(400, "invalid_argument", "since")
}

func TestWatch_EndsBeforeAProxyCutsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newDirectNode(t).as("client")
		for timeout, want := range map[string]time.Duration{"8s": 8 * time.Second, "20s": 9 * time.Second} {
			began := time.Now()
			expect(t, h, "GET /v1/sessions/s/watch?since=2&timeout="+timeout, 200, `{"revision":2}`)
			if got := time.Since(began); got != want {
				t.Errorf("a watch with a timeout of %s took %v, want %v", timeout, got, want)
			}
		}
	})
}

func TestWatch_LongOnesEndInGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newDirectNode(t).as("client")
		const ms = time.Millisecond
		for timeout, want := range map[string]time.Duration{
			"10ms": 10 * ms, "5s": 5000 * ms, // exact
			"7.95s": 7870 * ms, "7.97s": 7970 * ms, "8s": 7970 * ms, "8.069s": 7970 * ms, "20s": 8970 * ms,
		} {
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1030 * ms)))
			began := time.Now()
			expect(t, h, "GET /v1/sessions/s/watch?since=2&timeout="+timeout, 200, `{"revision":2}`)
			if got := time.Since(began); got != want {
				t.Errorf("a watch with a timeout of %s took %v, want %v", timeout, got, want)
			}
		}
	})
}

// Watches take nothing from waiting acquires, and do not delay the shutdown of a program's own server.
func TestWatch_InAnotherServer(t *testing.T) {
	n := startReady(t)
	s := serve(t, n, api.WithMaxConnections(4))
	session := s.session(`{"ttl":"60s"}`)
	first, second := s.watch(n, session), s.watch(n, session)
	awaitMetric(t, n, "miw_api_watches 2")
	if a := (<-s.watch(n, session)).refused(429, "overloaded", "2 watches"); a.header.Get("Retry-After") == "" {
		t.Error("the refusal has no Retry-After")
	}
	s.call("POST", "/v1/leases/acquire", acquireBody("k", session, "wait", "10s")).ok(200)
	if err := s.srv.Config.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	(<-first).refused(503, "closing")
	(<-second).refused(503, "closing")
}
