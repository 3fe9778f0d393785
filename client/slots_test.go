package client

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// The tests of this file sleep in a bubble.

// slots returns the slots of key that are not free.
func (c *cluster) slots(key string) string {
	var keys []string
	for l := range c.Node(c.WaitLeader()).View().LeasesOf(key) {
		keys = append(keys, l.Key)
	}
	return strings.Join(keys, " ")
}

func TestLimit_FirstComeFirstServed(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		const limit = 7
		clients := []*process{c.client(Config{}), c.client(Config{}).alwaysBatch()}
		for _, n := range []int{0, -1, 1001} {
			_, err := clients[0].Acquire(t.Context(), "k", Limit(n))
			equal(t, "code", codeOf(err), "invalid_argument")
		}
		equal(t, "slot of an ordinary lease", clients[0].take("other#3").Slot(), 0)
		var held []*Lease
		for i := range limit {
			l := clients[i%2].take("k", Limit(limit), Try())
			equal(t, "slot", fmt.Sprint(l.Slot(), " ", l.Key()), fmt.Sprintf("%d k#%d", i, i))
			must(t, l.Checkpoint(t.Context(), []byte(l.Key())))
			held = append(held, l)
		}
		for _, p := range clients {
			_, err := p.Acquire(t.Context(), "k", Limit(limit), Try())
			wantErr(t, err, ErrHeld)
			_, err = p.Acquire(t.Context(), "k", Limit(limit), WaitAtMost(time.Second))
			wantErr(t, err, ErrHeld)
		}
		var waiters []<-chan *Lease
		for i := range limit {
			waiters = append(waiters, clients[i%2].takeLater("k", Limit(limit)))
		}
		time.Sleep(30 * time.Second) // each wait continues in another request
		for i, l := range slices.Backward(held) {
			equal(t, "waiters", c.waiters("k"), i+1)
			equal(t, "valid", l.Valid(), true)
			must(t, l.Release(t.Context()))
			next := <-waiters[limit-1-i]
			equal(t, "slot", next.Slot(), i)
			wantCheckpoint(t, next, l.Key())
		}
	})
}

func TestLimit_LostResponses(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		p := c.client(Config{})
		kept := p.take("k", Limit(3))
		isAcquire := func(_ int, r *http.Request) bool { return r.URL.Path == "/v1/leases/acquire" }
		// keeps checks that a slot survives the next keep-alives, and releases it.
		keeps := func(l *Lease) {
			t.Helper()
			time.Sleep(5 * time.Second)
			equal(t, "slots", c.slots("k"), "k#0 k#1")
			equal(t, "valid", l.Valid() && kept.Valid(), true)
			must(t, l.Release(t.Context()))
		}

		p.inject(when(first(2, "/acquire"), loseResponse))
		keeps(p.take("k", Limit(3), Try()))

		// Keep-alives list the slot long before its response arrives.
		p.inject(when(isAcquire, func(_ int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			defer time.Sleep(3 * time.Second)
			return serve(r), nil
		}))
		keeps(p.take("k", Limit(3)))

		// The connection is dead, so only a keep-alive can make the client ask again.
		dead := func(node int, r *http.Request, serve func(*http.Request) *http.Response) (*http.Response, error) {
			serve(r)
			return hang(node, r, serve)
		}
		p.inject(when(first(1, "/acquire"), dead))
		l, err := p.Acquire(c.Context(5*time.Second), "k", Limit(3))
		must(t, err)
		keeps(l)

		// The caller gives up.
		p.inject(when(isAcquire, dead))
		_, err = p.Acquire(c.Context(50*time.Millisecond), "k", Limit(3))
		wantErr(t, err, context.DeadlineExceeded)
		time.Sleep(5 * time.Second)
		equal(t, "slots", c.slots("k"), "k#0")

		// The caller gives up the last slot, while another one waits for it.
		p.inject(nil)
		other := p.take("k", Limit(3))
		p.inject(when(first(1, "/acquire"), dead))
		ctx, giveUp := context.WithCancel(t.Context())
		go func() { _, _ = p.Acquire(ctx, "k", Limit(3)) }()
		c.Until(time.Second, "the grant", func() bool { return c.token("k#2") != 0 })
		orphan := c.token("k#2")
		time.AfterFunc(50*time.Millisecond, giveUp)
		l = <-p.takeLater("k", Limit(3))
		equal(t, "the waiter has a new grant of the slot", l.Slot() == 2 && l.Token() > orphan, true)
		equal(t, "valid", other.Valid() && kept.Valid(), true)
	})
}
