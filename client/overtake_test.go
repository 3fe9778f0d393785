package client

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// The tests of this file sleep in a bubble.

// delayResponses delays the responses for one path and counts the requests for another.
func delayResponses(delayed string, by time.Duration, counted string, count *atomic.Int64) fault {
	return func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		if strings.HasSuffix(r.URL.Path, counted) {
			count.Add(1)
		}
		resp := serve(r)
		if strings.HasSuffix(r.URL.Path, delayed) {
			time.Sleep(by)
		}
		return resp, nil
	}
}

func TestKeepAlive_OvertakingAnAcquireCausesNoLookup(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		s := p.take("a").s
		var lookups atomic.Int64
		p.inject(delayResponses("/acquire", lookupDelay/2, "/v1/leases", &lookups))
		go func() {
			for c.token("b") == 0 {
				time.Sleep(time.Millisecond)
			}
			s.renewSoon()
		}()
		equal(t, "valid", p.take("b").Valid(), true)
		time.Sleep(time.Second)
		equal(t, "lookups", lookups.Load(), 0)
	})
}

func TestKeepAlive_OvertakenByAReleaseCausesNoOther(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		l := p.take("a")
		var releases atomic.Int64
		p.inject(delayResponses("/keepalive", 200*time.Millisecond, "/release", &releases))
		next := p.takeLater("b") // its keep-alive lists both leases
		time.Sleep(100 * time.Millisecond)
		must(t, l.Release(t.Context()))
		<-next
		time.Sleep(time.Second)
		equal(t, "releases", releases.Load(), 1)
	})
}
