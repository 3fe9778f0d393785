package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// The tests of this file sleep in a bubble.

func isBatch(_ int, r *http.Request) bool { return r.URL.Path == "/v1/batch" }

// alwaysBatch makes every request of p find another one active.
func (p *process) alwaysBatch() *process {
	p.batches.writes.active.Add(1)
	p.batches.keepAlives.active.Add(1)
	return p
}

// delayed passes a request on to f after d.
func delayed(d time.Duration, f fault) fault {
	return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		time.Sleep(d)
		return f(node, r, serve)
	}
}

func peekBody(r *http.Request) string {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return string(body)
}

// cycle acquires and releases n keys at once, and checks each step against the cluster's state.
func (p *process) cycle(n int, prefix string) {
	c := p.cluster
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			key := fmt.Sprint(prefix, i)
			l, err := p.Acquire(c.t.Context(), key, Try())
			if err != nil || l.Token() != c.token(key) {
				c.t.Errorf("acquire %d is not the cluster's grant: %v", i, err)
			} else if err := l.Release(c.t.Context()); err != nil || c.token(key) != 0 {
				c.t.Errorf("release %d has not freed the key: %v", i, err)
			}
		})
	}
	wg.Wait()
}

func TestBatch_ConcurrentCallersShareRequests(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		var requests, batches, inFlight atomic.Int64
		p.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			if requests.Add(1); isBatch(node, r) {
				batches.Add(1)
				defer inFlight.Add(-1)
				if n := inFlight.Add(1); n > 2 || r.ContentLength >= 1e6 {
					t.Errorf("%d batches are in flight, the last with %d bytes", n, r.ContentLength)
				}
			}
			time.Sleep(10 * time.Millisecond)
			return serve(r), nil
		})
		p.cycle(1, "alone")
		equal(t, "batches of one caller", batches.Load(), 0)
		p.cycle(600, strings.Repeat("<", 509))
		if n := requests.Load(); n > 50 {
			t.Errorf("1,200 calls took %d requests", n)
		}
	})
}

func TestBatch_NoCallDependsOnIt(t *testing.T) {
	testenv.SkipSlow(t)
	results := func(result string, missing int) fault {
		return func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			var req batchRequest
			if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
				return nil, err
			}
			list := strings.TrimSuffix(strings.Repeat(result+",", len(req.Items)-missing), ",")
			return respond(200, `{"revision":1,"results":[`+list+`]}`)(node, r, serve)
		}
	}
	for name, f := range map[string]fault{
		"hangs":             hang,
		"is reset":          refuse,
		"loses a response":  loseResponse,
		"is forbidden":      respond(403, "<html>"),
		"bad gateway":       respond(502, "<html>"),
		"empty response":    respond(200, ""),
		"cut response":      respond(200, `{"revision":1,"results":[{"status":200,"body":{"revision":1}}`),
		"too few results":   results(`{"status":200,"body":{"revision":1}}`, 1),
		"empty results":     results(`{"status":200}`, 0),
		"items are refused": results(`{"status":429,"body":{"error":{"code":"overloaded"}}}`, 0),
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				p := c.client(Config{TTL: 3 * time.Second}).alwaysBatch()
				held, released := p.take("held"), p.take("released")
				p.inject(when(isBatch, f))
				must(t, released.Release(t.Context()))
				equal(t, "token after the release", c.token("released"), 0)
				for range 4 {
					time.Sleep(pauseAfterFailure)
					p.cycle(5, "k")
				}
				equal(t, "valid", held.Valid(), true)
			})
		})
	}
}

func TestBatch_RepeatsARefusedRouteOnceAMinute(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{}).alwaysBatch()
		var batches atomic.Int64
		p.inject(when(isBatch, func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			batches.Add(1)
			r.URL.Path = "/v1/unknown"
			return serve(r), nil
		}))
		p.cycle(1, "k")
		time.Sleep(55 * time.Second)
		p.cycle(20, "k")
		equal(t, "batches", batches.Load(), 1)
		time.Sleep(10 * time.Second)
		equal(t, "batches after a minute", batches.Load(), 2)
	})
}

func TestBatch_KeepAlivesOvertakeQueuedWrites(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{TTL: 3 * time.Second}).alwaysBatch()
		held := p.take("held")
		hasWrites := func(node int, r *http.Request) bool {
			return isBatch(node, r) && strings.Contains(peekBody(r), `"release"`)
		}
		p.inject(when(hasWrites, delayed(150*time.Millisecond, respond(200, `{"results":[{}]}`))))
		var last *batchCall
		for range 60 { // a batch each, for 4.5s
			last = p.batches.join(t.Context(), &p.batches.writes, batchItem{Release: &releaseRequest{Failure: strings.Repeat("x", maxBatchText)}})
		}
		last.wait()
		equal(t, "valid", held.Valid(), true)
	})
}

func TestBatch_ValidityCountsFromTheSending(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{TTL: 10 * time.Second}).alwaysBatch()
		l := p.take("k")
		p.inject(when(isBatch, delayed(400*time.Millisecond, passOn)))
		<-l.Renewed()
		if left := l.Remaining(); left < 8500*time.Millisecond || left > 8600*time.Millisecond {
			t.Errorf("%v are left, want 9s less the delay", left)
		}
	})
}

func TestBatch_WaitersKeepTheirOrder(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		l := c.client(Config{}).take("k")
		p := c.client(Config{}).alwaysBatch()
		_, err := p.Acquire(t.Context(), "k", Try())
		wantErr(t, err, ErrHeld)
		waiters := []<-chan *Lease{p.takeLater("k"), c.client(Config{}).takeLater("k"), p.takeLater("k")}
		equal(t, "waiters", c.waiters("k"), 3)
		for _, next := range waiters {
			must(t, l.Release(t.Context()))
			l = <-next
		}
	})
}

func TestBatch_ReleasesTheGrantOfACancelledAcquire(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{}).alwaysBatch()
		before := p.take("before").Token()
		p.inject(when(first(1, "/batch"), delayed(200*time.Millisecond, passOn)))
		_, err := p.Acquire(c.Context(50*time.Millisecond), "k")
		wantErr(t, err, context.DeadlineExceeded)
		time.Sleep(300 * time.Millisecond)
		equal(t, "token of the next grant", p.take("k", Try()).Token(), before+2)
	})
}
