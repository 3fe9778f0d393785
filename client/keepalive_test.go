package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests of this file sleep in a bubble.

// countLists counts the keep-alive responses that list leases. The nodes for which old returns
// true do not get the header, as behind a proxy that removes it.
func countLists(lists *atomic.Int64, old func() bool) fault {
	return func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		if old() {
			r.Header.Del(apiclient.LeasesSinceHeader)
		}
		resp := serve(r)
		body, err := io.ReadAll(resp.Body)
		if strings.HasSuffix(r.URL.Path, "/keepalive") && bytes.Contains(body, []byte(`"leases":`)) {
			lists.Add(1)
		}
		resp.Body = io.NopCloser(bytes.NewReader(body))
		return resp, err
	}
}

func TestKeepAlive_ListsOnlyAfterAChange(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		var lists atomic.Int64
		var old atomic.Bool
		p.inject(countLists(&lists, old.Load))
		var leases []*Lease
		for i := range 5 {
			leases = append(leases, p.take(fmt.Sprint("k", i)))
		}
		steady := func() {
			t.Helper()
			time.Sleep(3 * time.Second)
			before := lists.Load()
			time.Sleep(12 * time.Second)
			equal(t, "lists without a change", lists.Load()-before, 0)
			for _, l := range leases {
				equal(t, "valid", l.Valid(), true)
			}
		}
		revoke := func() {
			t.Helper()
			l := leases[0]
			leases = leases[1:]
			c.revoke(l)
			time.Sleep(2100 * time.Millisecond)
			wantErr(t, context.Cause(l.Context()), ErrRevoked)
			left := l.Remaining()
			time.Sleep(4 * time.Second)
			equal(t, "validity that a revoked lease lost in 4s", left-l.Remaining(), 4*time.Second)
			must(t, l.Release(t.Context()))
		}
		steady()
		revoke()
		steady()
		old.Store(true)
		revoke()
		old.Store(false)
		steady()

		// A lease that is gone from the list is noticed too.
		gone := leases[0]
		leases = leases[1:]
		c.call("POST", "/v1/leases/release", fmt.Sprintf(`{"key":%q,"token":%d,"session_id":%q}`, gone.Key(), gone.Token(), gone.s.ID()), nil)
		time.Sleep(2100 * time.Millisecond)
		wantErr(t, context.Cause(gone.Context()), ErrRevoked)
		steady()

		p.inject(refuse)
		time.Sleep(8 * time.Second)
		for _, l := range leases {
			wantErr(t, context.Cause(l.Context()), ErrLost)
		}
	})
}

// A response that overtakes a grant says nothing about it.
func TestKeepAlive_UnchangedDoesNotConfirmALaterGrant(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		l := p.take("a")
		time.Sleep(3 * time.Second)
		served, deliver := make(chan struct{}), make(chan struct{})
		isFirst := first(1, "/keepalive")
		p.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			switch {
			case isFirst(node, r):
				defer func() { close(served); <-deliver }()
			case strings.HasSuffix(r.URL.Path, "/keepalive"):
				return nil, errReset
			}
			return withoutInherit(node, r, serve)
		})
		<-served
		later := p.takeLater("b")
		close(deliver)
		time.Sleep(time.Second)
		equal(t, "the response renewed the listed lease", l.Remaining() > 7*time.Second, true)
		equal(t, "confirmed leases", len(later), 0)
		p.inject(nil)
		equal(t, "valid", (<-later).Valid(), true)
	})
}

// Whatever responses are lost and whichever node responds, the changes add up to the cluster's list.
func TestKeepAlive_ListsOnlyChanges(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		var held []*Lease
		for i := range 100 {
			held = append(held, p.take(fmt.Sprint("k", i)))
		}
		time.Sleep(3 * time.Second)
		var served atomic.Int64
		p.inject(when(first(1e6, "/keepalive"), rewrite(func(body []byte) ([]byte, error) {
			var resp keepAliveResponse
			if err := json.Unmarshal(body, &resp); err != nil || len(resp.Leases)+len(resp.Ended) > 12 {
				t.Errorf("a keep-alive after a few changes: %s", body)
			}
			if served.Add(1)%3 == 0 {
				return nil, errReset
			}
			return body, nil
		})))
		s, random := held[0].s, rand.New(rand.NewPCG(1, 2))
		for round := range 60 {
			random.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
			revoked, removed := held[0], held[1]
			c.revoke(revoked)
			c.call("POST", "/v1/leases/release", fmt.Sprintf(`{"key":%q,"token":%d,"session_id":%q}`, removed.Key(), removed.Token(), s.ID()), nil)
			must(t, held[2].Release(t.Context()))
			held[2] = p.take(held[2].Key())
			held[0], held[1] = p.take(fmt.Sprint("a", round)), p.take(fmt.Sprint("b", round))
			must(t, p.take("brief").Release(t.Context()))
			time.Sleep(2100 * time.Millisecond)
			for _, l := range []*Lease{revoked, removed} {
				wantErr(t, context.Cause(l.Context()), ErrRevoked)
				must(t, l.Release(t.Context()))
			}
		}
		time.Sleep(3 * time.Second)
		for _, l := range held {
			equal(t, "valid", l.Valid(), true)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		equal(t, "tracked, listed and unsettled", [3]int{len(s.leases), len(s.listed), len(s.unsettled)}, [3]int{100, 100, 0})
	})
}

func TestKeepAlive_ChangesToAnotherListRenewNothing(t *testing.T) {
	for _, fields := range []string{`"since":1,"leases":[]`, `"unchanged":true`} {
		t.Run(fields, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				p := c.client(Config{})
				l := p.take("k")
				time.Sleep(3 * time.Second)
				p.inject(respond(200, `{"revision":999,"trusted_for":"9s","leases_revision":999,`+fields+`}`))
				time.Sleep(8 * time.Second)
				wantErr(t, context.Cause(l.Context()), ErrLost)
			})
		})
	}
}
