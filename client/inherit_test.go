package client

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// The tests of this file sleep in a bubble.

// rewrite replaces the body of a response.
func rewrite(change func([]byte) ([]byte, error)) fault {
	return func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		resp := serve(r)
		body, _ := io.ReadAll(resp.Body)
		body, err := change(body)
		if err != nil {
			return nil, err
		}
		resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		return resp, nil
	}
}

// withoutInherit makes the nodes respond that they may withdraw a grant.
var withoutInherit = rewrite(func(body []byte) ([]byte, error) {
	return bytes.Replace(body, []byte(`,"inherit":true`), nil, 1), nil
})

func TestInherit_GrantHasTheValidityOfItsSession(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		earlier := p.take("a")
		p.inject(when(first(1e6, "/keepalive"), refuse))
		time.Sleep(3 * time.Second)
		l := p.take("b")
		equal(t, "validity", l.Remaining(), earlier.Remaining())
		equal(t, "end of the lease's own validity", l.until, earlier.until)

		time.Sleep(1500 * time.Millisecond) // less than half a TTL is left
		later := p.takeLater("c")
		equal(t, "leases without a keep-alive", len(later), 0)
		p.inject(nil)
		equal(t, "valid", (<-later).Valid(), true)
		time.Sleep(time.Minute)
		equal(t, "renewed", l.Valid(), true)
	})
}

// The session is renewed while the response is delayed, but the grant has been revoked.
func TestInherit_DelayedGrantGainsNoValidity(t *testing.T) {
	for _, delay := range []time.Duration{3 * time.Second, 7 * time.Second, 12 * time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				p, successor := c.client(Config{}), c.client(Config{})
				p.take("other")
				isFirst := first(1, "/acquire")
				p.inject(func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
					switch {
					case isFirst(node, r):
						defer func() { time.Sleep(delay); p.inject(refuse) }()
					case !strings.HasSuffix(r.URL.Path, "/keepalive"):
						return nil, errReset
					}
					return serve(r), nil
				})
				stopped := make(chan time.Time, 1)
				go func() {
					defer close(stopped)
					if l, err := p.Acquire(c.Context(20*time.Second), "k"); err == nil {
						stopped <- time.Now().Add(l.Remaining())
					}
				}()
				time.Sleep(100 * time.Millisecond)
				c.revoke(&Lease{key: "k", token: c.token("k")})
				successor.take("k")
				started := time.Now()
				if end := <-stopped; end.After(started) {
					t.Errorf("the revoked lease is valid until %v after its successor started", end.Sub(started))
				}
			})
		})
	}
}

// failedFlush is a connection that breaks after the response has reached the client.
type failedFlush struct{ *httptest.ResponseRecorder }

func (failedFlush) FlushError() error { return errReset }

func TestInherit_FailedWriteWithdrawsNothing(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		p.inject(when(first(1, "/acquire"), func(node int, r *http.Request, _ func(*http.Request) *http.Response) (*http.Response, error) {
			w := failedFlush{httptest.NewRecorder()}
			c.handlers[node].ServeHTTP(w, r.WithContext(context.WithoutCancel(r.Context())))
			return w.Result(), nil
		}))
		l := p.take("k")
		time.Sleep(time.Second)
		equal(t, "the cluster's token", c.token("k"), l.Token())
	})
}
