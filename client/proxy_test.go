package client

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests with a cluster run in a bubble.

// pooled returns a client that has a single address.
func (c *cluster) pooled(cfg Config) *process {
	p := c.client(cfg)
	p.nodes = p.nodes[:1]
	return p
}

func TestLongWaitKeepsItsPlace(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		held := c.client(Config{}).take("k")
		var acquires atomic.Int64
		early := c.pooled(Config{Timeout: time.Minute})
		early.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			if strings.HasSuffix(r.URL.Path, "/acquire") && acquires.Add(1)%3 == 0 {
				return respond(502, "<html>")(node, r, serve)
			}
			defer time.AfterFunc(25*time.Second, func() { t.Errorf("%s is silent for 25 s", r.URL) }).Stop()
			return serve(r), nil
		})
		first := early.takeLater("k")
		time.Sleep(7 * time.Second)
		second := c.client(Config{Retry: func(error) bool { return false }}).takeLater("k")
		for range 1700 { // more requests than a place in the queue can refer to at once
			time.Sleep(100 * time.Millisecond)
			equal(t, "waiters", c.waiters("k"), 2)
		}
		equal(t, "requests", acquires.Load(), 17)
		must(t, held.Release(t.Context()))
		l := <-first
		time.Sleep(30 * time.Second)
		equal(t, "token", c.token("k"), l.Token())
		must(t, l.Release(t.Context()))
		must(t, (<-second).Release(t.Context()))
	})
}

func TestLongWaitEndsAtItsLimit(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.client(Config{}).take("k")
		p := c.pooled(Config{})
		for _, limit := range []time.Duration{20 * time.Second, 21 * time.Second, 50 * time.Second} {
			began := time.Now()
			_, err := p.Acquire(t.Context(), "k", WaitAtMost(limit))
			wantErr(t, err, ErrHeld)
			equal(t, "wait", time.Since(began).Round(time.Second), limit)
			time.Sleep(time.Second)
			equal(t, "waiters", c.waiters("k"), 0)
		}
	})
}

func TestLostWaitIsSentAgain(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.pooled(Config{})
		p.inject(when(first(1, "/acquire"), hang))
		began := time.Now()
		p.take("k")
		equal(t, "wait", time.Since(began).Truncate(time.Second), 15*time.Second)
	})
}

func TestPoolWithHungNode(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.pooled(Config{TTL: 3 * time.Second})
		var mu sync.Mutex
		requests := map[string]int{}
		p.inject(when(func(_ int, r *http.Request) bool {
			mu.Lock()
			defer mu.Unlock()
			requests[r.URL.Path]++
			return requests[r.URL.Path]%2 == 1
		}, hang))
		began := time.Now()
		l := p.take("k")
		equal(t, "wait", time.Since(began).Truncate(time.Second), 0)
		time.Sleep(30 * time.Second)
		equal(t, "valid", l.Valid(), true)
		must(t, l.Release(t.Context()))
	})
}

func TestProxyFailuresAreRetried(t *testing.T) {
	cut := func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		resp := serve(r)
		resp.Body = io.NopCloser(io.LimitReader(resp.Body, 9))
		return resp, nil
	}
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, f := range []fault{cut, respond(408, ""), respond(500, "<html>"), respond(524, "timeout")} {
			for _, route := range []string{"/sessions", "/acquire", "/release"} {
				p := c.pooled(Config{})
				p.inject(when(first(2, route), f))
				must(t, p.take("k").Release(t.Context()))
				must(t, p.Close())
			}
		}
	})
}

// When a NAT forgets its connections, all idle ones are dead. The second attempt must not use one.
func TestDeadIdleConnections(t *testing.T) {
	const idle = 8
	var opened sync.WaitGroup
	opened.Add(idle)
	var seen sync.Map
	var dead atomic.Int64
	c, err := New(Config{TTL: minTTL, Addrs: serve(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if _, reused := seen.LoadOrStore(r.RemoteAddr, true); reused {
			dead.Add(1)
			<-r.Context().Done()
		} else if r.Method == "HEAD" {
			opened.Done()
			opened.Wait()
		}
		_, _ = io.WriteString(w, `{"revision":1}`)
	})})
	must(t, err)
	defer c.Close()
	var wg sync.WaitGroup
	for range idle {
		wg.Go(func() {
			if _, err := c.nodes[0].HTTP.Head(c.nodes[0].Addr); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	must(t, c.PutGroup(t.Context(), Group{Name: "g"}))
	if n := dead.Load(); n > 1 {
		t.Errorf("%d attempts used dead connections", n)
	}
}
