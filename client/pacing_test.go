package client

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests of this file sleep in a bubble.

// traffic records requests.
type traffic struct {
	mu             sync.Mutex
	sent           []time.Time
	inFlight       []context.Context
	mostConcurrent int
}

// of passes every request to f, and records those whose path ends in suffix.
func (tr *traffic) of(suffix string, f fault) fault {
	return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		if strings.HasSuffix(r.URL.Path, suffix) {
			tr.mu.Lock()
			current := []context.Context{r.Context()}
			for _, ctx := range tr.inFlight {
				if ctx.Err() == nil {
					current = append(current, ctx)
				}
			}
			tr.sent, tr.inFlight, tr.mostConcurrent = append(tr.sent, time.Now()), current, max(tr.mostConcurrent, len(current))
			tr.mu.Unlock()
		}
		return f(node, r, serve)
	}
}

func (tr *traffic) wantAtMost(t *testing.T, sent, concurrent int) {
	t.Helper()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if len(tr.sent) == 0 || len(tr.sent) > sent || tr.mostConcurrent > concurrent {
		t.Errorf("%d requests, %d at once; want 1 to %d, and at most %d at once", len(tr.sent), tr.mostConcurrent, sent, concurrent)
	}
}

func withRetryAfter(seconds string) fault {
	return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		resp, err := respond(429, `{"error":{"code":"overloaded"}}`)(node, r, serve)
		resp.Header = http.Header{"Retry-After": {seconds}}
		return resp, err
	}
}

// inEachOutage runs a test for each kind of failure, with one address and with three.
func inEachOutage(t *testing.T, test func(t *testing.T, client func(Config) *process, outage fault)) {
	for name, f := range map[string]fault{"silent": hang, "refused": refuse, "proxy": respond(502, "<html>"), "overloaded": withRetryAfter("3600")} {
		for _, addresses := range []int{1, 3} {
			t.Run(fmt.Sprint(name, "/", addresses), func(t *testing.T) {
				inCluster(t, func(t *testing.T, c *cluster) {
					test(t, func(cfg Config) *process {
						p := c.client(cfg)
						p.nodes = p.nodes[:addresses]
						return p
					}, f)
				})
			})
		}
	}
}

func TestPacing_BoundsAnOutage(t *testing.T) {
	testenv.SkipSlow(t)
	inEachOutage(t, func(t *testing.T, client func(Config) *process, outage fault) {
		p := client(Config{Name: "a"})
		s := newShards(p.cluster, 4)
		s.join(p, 0)
		s.await(map[string]int{"a": 4})
		var keepAlives, later traffic
		p.inject(keepAlives.of("/keepalive", outage))
		time.Sleep(time.Minute)
		keepAlives.wantAtMost(t, 21*len(p.nodes), maxCopies)
		p.inject(later.of("", outage))
		time.Sleep(time.Minute)
		later.wantAtMost(t, 61*len(p.nodes), 2*maxCopies) // it closes one session and opens another
		p.inject(nil)
		s.await(map[string]int{"a": 4})
	})
}

func TestPacing_ShortPause(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, client := range []func(Config) *process{c.client, c.pooled} {
			p := client(Config{})
			l := p.take("k")
			<-l.Renewed()
			var tr traffic
			p.inject(tr.of("/keepalive", hang))
			time.Sleep(renewEvery(p.cfg.TTL) + 1900*time.Millisecond)
			tr.wantAtMost(t, 3, 3)
			p.inject(nil)
			must(t, l.Release(t.Context()))
		}
	})
}

func TestPacing_SlowClusterGetsNoCopies(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		l := p.take("k")
		var keepAlives atomic.Int64
		p.inject(delayResponses("/keepalive", 1500*time.Millisecond, "/keepalive", &keepAlives))
		time.Sleep(time.Minute)
		equal(t, "valid", l.Valid(), true)
		if n := keepAlives.Load(); n > 33 {
			t.Errorf("%d requests for 30 keep-alives", n)
		}
	})
}

// wantSurvival ends an outage shortly before the work under l has to stop.
func (p *process) wantSurvival(l *Lease, outage fault) {
	p.cluster.t.Helper()
	<-l.Renewed()
	<-l.Renewed()
	p.inject(outage)
	time.Sleep(l.Remaining() - stopBudget(p.cfg.TTL) - p.patience() - 30*time.Millisecond)
	p.inject(nil)
	time.Sleep(time.Second)
	must(p.cluster.t, context.Cause(l.Context()))
}

// Whatever the backoff has grown to, an attempt follows an outage that ends just in time.
func TestPacing_LeaseSurvivesUntilItsDeadline(t *testing.T) {
	testenv.SkipSlow(t)
	inEachOutage(t, func(t *testing.T, client func(Config) *process, outage fault) {
		for _, ttl := range []time.Duration{minTTL, 3 * time.Second, 10 * time.Second, 30 * time.Second} {
			p := client(Config{TTL: ttl})
			l := p.take("k")
			for range 4 {
				p.wantSurvival(l, outage)
			}
			must(t, l.Release(t.Context()))
		}
	})
}

func TestPacing_HungNode(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		direct, roundRobin, random := c.client(Config{TTL: minTTL}), c.pooled(Config{TTL: minTTL}), c.pooled(Config{})
		leases := []*Lease{direct.take("direct"), roundRobin.take("round robin"), random.take("random")}
		time.Sleep(time.Second)
		var turn atomic.Int64
		direct.inject(when(func(node int, _ *http.Request) bool { return node == int(direct.preferred.Load()) }, hang))
		roundRobin.inject(when(func(int, *http.Request) bool { return turn.Add(1)%3 == 0 }, hang))
		random.inject(when(func(int, *http.Request) bool { return rand.N(3) == 0 }, hang))
		time.Sleep(2 * time.Minute)
		for _, l := range leases {
			equal(t, l.Key(), context.Cause(l.Context()), nil)
		}
	})
}

func TestPacing_RetryAfter(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		waits := map[time.Duration]bool{}
		for range 5 {
			p, began := c.client(Config{}), time.Now()
			p.inject(when(first(3, "/sessions"), withRetryAfter("4")))
			_, err := p.OpenSession(t.Context())
			must(t, err)
			if d := time.Since(began); d < 4*time.Second || d > 6100*time.Millisecond {
				t.Errorf("opened a session after %v, want 4s to 6s", d)
			}
			waits[time.Since(began).Round(50*time.Millisecond)] = true
		}
		equal(t, "the waits differ", len(waits) > 1, true)
	})
}

func TestPacing_SessionsThatAreLostAtOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		var tr traffic
		p.inject(tr.of("/sessions", when(first(1000, "/acquire"), respond(410, `{"error":{"code":"session_expired"}}`))))
		_, err := p.Acquire(c.Context(30*time.Second), "k")
		wantErr(t, err, context.DeadlineExceeded)
		tr.wantAtMost(t, 21, 1)
	})
}

func TestCrowdedNode(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		l := p.take("k")
		var last, moves atomic.Int64
		crowd := func(nodes int) {
			p.inject(when(first(1000, "/keepalive"), func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
				if last.Swap(int64(node)) != int64(node) {
					moves.Add(1)
				}
				resp := serve(r)
				body, err := io.ReadAll(resp.Body)
				resp.Body = io.NopCloser(strings.NewReader(fmt.Sprintf(`{"crowded":%v,%s`, node < nodes, body[1:])))
				return resp, err
			}))
		}
		crowd(2)
		time.Sleep(20 * time.Second)
		equal(t, "node", last.Load(), 2)
		equal(t, "moves", moves.Swap(0), 2)
		crowd(3)
		time.Sleep(3 * time.Minute)
		equal(t, "moves among crowded nodes", moves.Load(), 5)
		equal(t, "valid", l.Valid(), true)
	})
}

// addSessions gives the cluster 3,000 more sessions for a minute.
func (c *cluster) addSessions() {
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			for range 30 {
				c.call("POST", "/v1/sessions", `{"ttl":"60s"}`, nil)
			}
		})
	}
	wg.Wait()
}

func TestPacing_ManySessions(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		c.addSessions()
		p := c.client(Config{})
		l := p.take("k")
		<-l.Renewed()
		var keepAlives atomic.Int64
		p.inject(delayResponses("/keepalive", 1900*time.Millisecond, "/keepalive", &keepAlives))
		<-l.Renewed()
		equal(t, "requests for a slow keep-alive", keepAlives.Load(), 1)
		p.inject(nil)
		for _, outage := range []fault{hang, refuse} {
			p.wantSurvival(l, outage)
		}

		for _, p := range []*process{p, c.pooled(Config{}), c.client(Config{TTL: minTTL}), c.pooled(Config{TTL: minTTL})} {
			l := p.take("hung")
			<-l.Renewed()
			p.inject(when(first(2, "/keepalive"), hang))
			time.Sleep(p.cfg.TTL)
			must(t, context.Cause(l.Context()))
			must(t, l.Release(t.Context()))
		}
	})
}

func TestPacing_BatchesAmongManySessions(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		c.addSessions()
		p := c.client(Config{}).alwaysBatch()
		l, released := p.take("k"), p.take("released")
		<-l.Renewed()
		p.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			if isBatch(node, r) {
				time.Sleep(1900 * time.Millisecond)
			} else if r.Method == "POST" {
				t.Errorf("%s follows a slow batch", r.URL.Path)
			}
			return serve(r), r.Context().Err()
		})
		must(t, released.Release(t.Context()))
		<-l.Renewed()
		p.inject(nil)
		p.wantSurvival(l, hang)

		for _, p := range []*process{c.client(Config{}), c.pooled(Config{}), c.client(Config{TTL: minTTL}), c.pooled(Config{TTL: minTTL})} {
			l := p.alwaysBatch().take("hung")
			others := []*Lease{p.take("a"), p.take("b"), p.take("c")}
			<-l.Renewed()
			p.inject(when(isBatch, hang))
			var wg sync.WaitGroup
			for _, other := range others { // their batches take all slots
				wg.Go(func() { equal(t, "release", other.Release(t.Context()), nil) })
				time.Sleep(time.Millisecond)
			}
			began := time.Now()
			next := p.take("next", Try())
			if time.Since(began) > 3*p.patience() {
				t.Errorf("an acquire waited %v behind the releases", time.Since(began))
			}
			time.Sleep(p.cfg.TTL)
			wg.Wait()
			must(t, context.Cause(l.Context()))
			p.inject(nil)
			must(t, next.Release(t.Context()))
			must(t, l.Release(t.Context()))
		}
	})
}
