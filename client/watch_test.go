package client

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests of this file sleep in a bubble.

// atOnce is the time within which a notified client acts.
const atOnce = 200 * time.Millisecond

func isWatch(_ int, r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "/watch") }

// unwanted fails the test.
func unwanted(t *testing.T) fault {
	return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		t.Errorf("the client sent %s", r.URL)
		return refuse(node, r, serve)
	}
}

// wantRevocationWithin revokes l just after a keep-alive.
func (c *cluster) wantRevocationWithin(d time.Duration, l *Lease) {
	c.t.Helper()
	<-l.Renewed()
	c.revoke(l)
	time.Sleep(d)
	wantErr(c.t, context.Cause(l.Context()), ErrRevoked)
}

func TestWatch_Revocation(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		for i := range 5 {
			l := p.take(fmt.Sprint(i))
			time.Sleep(11 * time.Second)
			c.wantRevocationWithin(atOnce, l)
		}
	})
}

func TestWatch_Handover(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		s := newShards(c, 100)
		leave := s.join(c.client(Config{Name: "0"}), 0)
		for i := range 4 {
			old, name := fmt.Sprint(i), fmt.Sprint(i+1)
			p := c.client(Config{Name: name})
			next := s.join(p, 0)
			s.await(map[string]int{old: 50, name: 50})
			time.Sleep(3300 * time.Millisecond)
			var tr traffic
			p.inject(tr.of("/keepalive", passOn))
			began := time.Now()
			leave()
			s.await(map[string]int{name: 100})
			if d := time.Since(began); d > atOnce {
				t.Errorf("the workloads moved in %v", d)
			}
			tr.wantAtMost(t, 6, 1) // for 50 grants
			leave = next
		}
	})
}

// Neither a session's own calls nor the leases of another session cause a notification.
func TestWatch_StaysQuiet(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p, other := c.client(Config{}), c.client(Config{})
		var tr traffic
		p.inject(tr.of("/watch", passOn))
		p.take("long")
		time.Sleep(1500 * time.Millisecond)
		for i := range 50 {
			l := p.take("k")
			c.revoke(other.take(fmt.Sprint(i)))
			time.Sleep(50 * time.Millisecond)
			must(t, l.Release(t.Context()))
		}
		tr.wantAtMost(t, 1, 1)
	})
}

func TestWatch_NoneForShortLocks(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		p.inject(when(isWatch, unwanted(t)))
		for range 10 {
			l := p.take("k")
			time.Sleep(900 * time.Millisecond)
			must(t, l.Release(t.Context()))
		}
		time.Sleep(5 * time.Second)
		p.inject(nil)
		l := p.take("k")
		time.Sleep(1500 * time.Millisecond)
		c.wantRevocationWithin(atOnce, l)
	})
}

func TestWatch_BeginsAfterAShortLock(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for phase := time.Duration(0); phase < 2*time.Second; phase += 450 * time.Millisecond {
			p := c.client(Config{})
			must(t, p.take("opens the session").Release(t.Context()))
			time.Sleep(2*time.Second + phase)
			l := p.take(phase.String())
			time.Sleep(shortLock + 10*time.Millisecond)
			c.revoke(l)
			time.Sleep(atOnce)
			wantErr(t, context.Cause(l.Context()), ErrRevoked)
		}
	})
}

func TestWatch_Disabled(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{Name: "a", DisableWatch: true})
		p.inject(when(isWatch, unwanted(t)))
		s := newShards(c, 1)
		s.join(p, 0)
		s.await(map[string]int{"a": 1})
		c.wantRevocationWithin(2*time.Second+atOnce, p.take("k"))
	})
}

func TestWatch_FallsBackToPolling(t *testing.T) {
	testenv.SkipSlow(t)
	for name, f := range map[string]fault{
		"no such route": respond(404, `{"error":{"code":"not_found"}}`),
		"at its limit":  withRetryAfter("5"),
		"silent":        hang,
		"refused":       refuse,
		"never waits":   respond(200, `{"revision":1000000}`),
		"other cluster": respond(200, `{"revision":1000000,"changed_revision":1000000}`),
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				p := c.client(Config{})
				var watches, keepAlives traffic
				p.inject(watches.of("/watch", keepAlives.of("/keepalive", when(isWatch, f))))
				l := p.take("k")
				time.Sleep(2 * time.Minute)
				watches.wantAtMost(t, 27, 1)
				keepAlives.wantAtMost(t, 61+3*27, 1)
				c.wantRevocationWithin(renewEvery(p.cfg.TTL)+atOnce, l)

				p.inject(nil)
				time.Sleep(maxWatchPause)
				c.wantRevocationWithin(atOnce, p.take("later"))
			})
		})
	}
}

func TestWatch_ConfirmsNothing(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{Name: "a"})
		s := newShards(c, 1)
		p.inject(when(first(math.MaxInt, "/keepalive"), loseResponse))
		s.join(p, 0)
		c.Until(5*time.Second, "a grant", func() bool { return c.token("g/0") != 0 })
		time.Sleep(2 * time.Second)
		s.mu.Lock()
		defer s.mu.Unlock()
		equal(t, "runs", len(s.tokens), 0)
	})
}

// The client limits the wait itself, whatever the node does.
func TestWatch_EndsBeforeAProxyCutsIt(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.pooled(Config{})
		var watches atomic.Int64
		p.inject(when(isWatch, func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			watches.Add(1)
			if wait, err := time.ParseDuration(r.URL.Query().Get("timeout")); err != nil || wait > 8*time.Second {
				t.Errorf("%s may be silent for more than 8s", r.URL)
			}
			return serve(r), nil
		}))
		p.take("k")
		time.Sleep(time.Minute)
		if n := watches.Load(); n < 8 || n > 12 {
			t.Errorf("%d watches in a minute, want 8 to 12", n)
		}
	})
}

// A proxy may allow a client only one request at a time.
func TestWatch_YieldsToKeepAlives(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.pooled(Config{TTL: minTTL})
		turn := make(chan struct{}, 1)
		p.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			select {
			case turn <- struct{}{}:
				defer func() { <-turn }()
				return serve(r), nil
			default:
				return respond(503, "<html>")(node, r, serve)
			}
		})
		l := p.take("k")
		time.Sleep(time.Minute)
		must(t, context.Cause(l.Context()))
	})
}

func TestWatch_SpreadsAndIsLimited(t *testing.T) {
	testenv.SkipSlow(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		var watches [3]atomic.Int64
		for i := range 10 {
			p := c.client(Config{})
			p.inject(when(isWatch, func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
				watches[node].Add(1)
				defer watches[node].Add(-1)
				return serve(r), nil
			}))
			for j := range maxLeaseWatches + 2 {
				s, err := p.OpenSession(t.Context())
				must(t, err)
				_, err = s.Acquire(t.Context(), fmt.Sprint(i, j))
				must(t, err)
			}
		}
		time.Sleep(2 * time.Second)
		a, b, d := watches[0].Load(), watches[1].Load(), watches[2].Load()
		if a+b+d != 10*maxLeaseWatches || min(a, b, d) == 0 {
			t.Errorf("the nodes have %d, %d and %d watches", a, b, d)
		}
	})
}

func TestWatch_LeavesANodeThatIsCutOff(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		var stale atomic.Int64 // one more than the node of the first watch
		p.inject(when(func(node int, r *http.Request) bool {
			return isWatch(node, r) && (stale.CompareAndSwap(0, int64(node+1)) || stale.Load() == int64(node+1))
		}, func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			time.Sleep(5 * time.Second)
			return respond(200, `{"revision":1}`)(node, r, serve)
		}))
		l := p.take("k")
		time.Sleep(9 * time.Second)
		c.wantRevocationWithin(atOnce, l)
	})
}
