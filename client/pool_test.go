package client

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// The tests of this file sleep in a bubble.

func TestWait_ContinuesOnItsNode(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l := c.client(Config{}).take("k")
		p := c.client(Config{Retry: func(error) bool { return false }})
		p.inject(when(func(node int, _ *http.Request) bool { return node != 0 }, refuse))
		got := p.takeLater("k")
		time.Sleep(time.Minute)
		must(t, l.Release(t.Context()))
		equal(t, "granted", <-got != nil, true)
	})
}

// An ingress that is being reconfigured briefly has no route.
func TestWait_OutlastsABriefRefusal(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l, p := c.client(Config{}).take("k"), c.client(Config{})
		p.nodes = p.nodes[:1]
		got := p.takeLater("k")
		p.inject(when(first(5, "/acquire"), respond(404, "404 page not found")))
		time.Sleep(time.Minute)
		must(t, l.Release(t.Context()))
		equal(t, "granted", <-got != nil, true)
	})
}

// Other clients' requests can make a round-robin pool choose its hung node at a fixed interval.
func TestPool_CopiesAreNotSentInStep(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		p.nodes = p.nodes[:1]
		l, began := p.take("k"), time.Now()
		p.inject(when(func(int, *http.Request) bool { return time.Since(began)%(500*time.Millisecond) == 0 }, hang))
		must(t, l.Release(t.Context()))
	})
}

func TestBatch_BacksOffOnASlowLink(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{}).alwaysBatch()
		var batches atomic.Int64
		p.inject(func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			if strings.HasSuffix(r.URL.Path, "/batch") {
				batches.Add(1)
			}
			defer time.Sleep(600 * time.Millisecond)
			return serve(r), nil
		})
		for range 30 {
			must(t, p.take("k").Release(t.Context()))
		}
		if n := batches.Load(); n > 12 {
			t.Errorf("%d batches timed out, want at most 12", n)
		}
	})
}
