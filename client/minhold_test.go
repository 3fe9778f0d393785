package client

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"testing"
	"time"
)

// The tests of this file sleep in a bubble.

// strandNextWait leaves the next acquire of p in the queue, as a node does that dies during it.
func (p *process) strandNextWait() {
	p.inject(when(first(1, "/acquire"), func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
		var body map[string]any
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			return nil, err
		}
		body["wait"] = "1h"
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		stranded := r.Clone(p.cluster.t.Context())
		stranded.URL.RawQuery = ""
		stranded.Body, stranded.ContentLength = io.NopCloser(bytes.NewReader(text)), int64(len(text))
		go serve(stranded)
		return nil, errReset
	}))
}

func (c *cluster) isLive(s *Session) bool {
	_, live := c.Node(c.WaitLeader()).View().Session(s.ID())
	return live
}

func TestWithMinHold_FailedWaitLeavesTheQueue(t *testing.T) {
	for name, tt := range map[string]struct {
		wait, deadline time.Duration
		want           error
	}{
		"the wait ends":    {wait: 3 * time.Second, deadline: time.Minute, want: ErrHeld},
		"the context ends": {wait: time.Minute, deadline: 3 * time.Second, want: context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				holder, p := c.client(Config{}), c.client(Config{})
				time.Sleep(5 * time.Second) // the cluster reaches its state version
				held, bystander := holder.take("k"), p.take("other")
				p.strandNextWait()
				_, err := p.Acquire(c.Context(tt.deadline), "k", WaitAtMost(tt.wait), WithMinHold(time.Hour))
				wantErr(t, err, tt.want)
				equal(t, "waiters", c.waiters("k"), 0)
				must(t, held.Release(t.Context()))
				holder.take("k", Try())
				time.Sleep(time.Minute)
				equal(t, "the other lease is valid", bystander.Valid(), true)
			})
		})
	}
}

func TestWithMinHold_FailedWaitLeavesTheQueueAfterAnOutage(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		holder, p := c.client(Config{}), c.client(Config{TTL: time.Minute})
		time.Sleep(5 * time.Second) // the cluster reaches its state version
		holder.take("k")
		p.strandNextWait()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(3*time.Second, func() {
			p.inject(refuse)
			cancel()
		})
		began := time.Now()
		_, err := p.Acquire(ctx, "k", WithMinHold(time.Hour))
		wantErr(t, err, context.Canceled)
		equal(t, "time", time.Since(began), 4*time.Second)
		equal(t, "waiters during the outage", c.waiters("k"), 1)
		p.inject(nil)
		time.Sleep(5 * time.Second)
		equal(t, "waiters", c.waiters("k"), 0)
	})
}

func TestWithMinHold_SessionEndsWithTheLease(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		time.Sleep(5 * time.Second) // the cluster reaches its state version
		hold := WithMinHold(time.Hour)
		released, unconfirmed, tried := p.take("a", hold), p.take("b", hold), p.take("c", hold, Try())
		equal(t, "session of a try", tried.s, p.shared)
		time.Sleep(time.Minute)
		equal(t, "valid", released.Valid(), true)

		must(t, released.Release(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		wantErr(t, unconfirmed.Release(ctx), context.Canceled)
		time.Sleep(time.Second)
		for _, l := range []*Lease{released, unconfirmed} {
			equal(t, "session is live", c.isLive(l.s), false)
			_, err := p.Acquire(t.Context(), l.Key(), Try())
			wantErr(t, err, ErrHeld)
		}
		must(t, released.Release(t.Context()))
		p.mu.Lock()
		sessions := len(p.sessions)
		p.mu.Unlock()
		equal(t, "sessions of the client", sessions, 1)
		equal(t, "the other lease is valid", tried.Valid(), true)
	})
}
