package client

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// pacing is what decides the time of a call's next attempt.
//
// A silent node may hang, or the whole cluster may be slow. Copies of a request help in the first
// case and add to the load in the second. They therefore become rare once every address has been
// tried, responses have been slow or the cluster has many clients. They become frequent again only
// shortly before the deadline.
type pacing struct {
	patience    time.Duration // see Client.patience
	latency     time.Duration // see Client.latency
	repeatAfter time.Duration // see Client.repeatAfter
	left        time.Duration // until the call's deadline
	addresses   int
	inFlight    int
	stuck       bool // some requests to an address get stuck while others succeed
}

// copyAfter returns how long the attempts in flight may be silent before another is sent.
func (p pacing) copyAfter() time.Duration {
	d, asked, limit := p.patience, p.repeatAfter, max(p.left/2, p.patience)
	if p.addresses == 1 { // a pool can choose its hung node several times in a row
		asked, limit = asked/2, max(p.left/3, p.patience/2)
	} else if p.inFlight >= p.addresses { // a large cluster gets only one more attempt, just before the deadline
		limit = max(limit, min(asked, p.left-p.patience/4))
	}
	if p.stuck {
		asked, limit = 0, limit/2
	} else if p.inFlight >= p.addresses {
		d <<= min(p.inFlight-1, 3)
	}
	return min(max(d, asked, 2*p.latency), apiclient.MaxPause+p.repeatAfter, limit)
}

// retryIn adapts the pause after a failure. An outage that ends just before the deadline is still
// followed by an attempt.
func (p pacing) retryIn(pause time.Duration) time.Duration {
	return min(max(pause, p.repeatAfter/2), max(p.left/2, min(p.patience, apiclient.MinPause)))
}

// patience returns how long a node may be silent before another is tried. A keep-alive must be able
// to reach a third node well within its interval.
func (c *Client) patience() time.Duration { return min(500*time.Millisecond, renewEvery(c.cfg.TTL)/3) }

// requestsGetStuck reports whether a request has recently overtaken an earlier copy to the same address.
func (c *Client) requestsGetStuck() bool {
	at := c.overtaken.Load()
	return at != nil && time.Since(*at) < continueAfter
}

func (k *call) pacing(ctx context.Context) pacing { return k.c.pacing(ctx, k.req.left, len(k.busy)) }

// batchPatience returns batchItem.patience. In a large cluster, a request waits as long for its batch
// as for an attempt of its own, because after a timeout each item needs a new connection.
func (c *Client) batchPatience(ctx context.Context, left func() time.Duration) time.Duration {
	if c.repeatAfter.Load() == 0 {
		return 0
	}
	return min(c.pacing(ctx, left, 1).copyAfter(), c.cfg.Timeout/2)
}

// pacing takes the deadline from left or, if that is nil, from ctx.
func (c *Client) pacing(ctx context.Context, left func() time.Duration, inFlight int) pacing {
	p := pacing{
		patience: c.patience(), latency: time.Duration(c.latency.Load()), repeatAfter: time.Duration(c.repeatAfter.Load()),
		left: maxWait, addresses: len(c.nodes), inFlight: inFlight, stuck: c.requestsGetStuck(),
	}
	if left != nil {
		p.left = left()
	} else if end, ok := ctx.Deadline(); ok {
		p.left = time.Until(end)
	}
	return p
}

// nextCopyIn returns the time until the call considers another attempt.
func (k *call) nextCopyIn(ctx context.Context) time.Duration {
	if _, wait := k.content(); wait > 0 { // no response is due, and start rarely sends anything
		return apiclient.Jitter(k.c.patience())
	}
	return apiclient.Jitter(k.pacing(ctx).copyAfter())
}

// pauseAfterFailure returns the time until the attempt that follows a. Each address is tried once
// between two pauses. If the cluster is large or overloaded, only a keep-alive repeats such rounds,
// and other calls continue with one attempt at a time.
func (k *call) pauseAfterFailure(ctx context.Context, a *attempt) time.Duration {
	k.retryAfter = max(k.retryAfter, apiclient.RetryAfter(a.err))
	k.failures++
	p := k.pacing(ctx)
	sparing := k.req.left == nil && k.failures > p.addresses && p.repeatAfter+k.retryAfter > 0
	round := p.addresses
	if k.req.left != nil && p.repeatAfter > 0 { // the pauses are long, and a pool may have one node that fails
		round = max(round, 2)
	}
	if k.failures%round != 0 && !sparing {
		return 0
	}
	pause := k.backoff.Next(a.began)
	if sparing {
		pause += p.repeatAfter
	}
	pause = p.retryIn(max(pause, k.retryAfter))
	if k.req.left == nil && k.retryAfter < p.left { // a keep-alive needs time for more than one attempt
		pause = max(pause, k.retryAfter)
	}
	k.retryAfter = 0
	return apiclient.Jitter(pause)
}

// pauseAfterLoss delays the next session if the one that was opened at began has been lost at once.
func pauseAfterLoss(ctx context.Context, b *apiclient.Backoff, began time.Time) {
	_ = syncutil.Sleep(ctx, apiclient.Jitter(b.Next(began))) // the next call reports the end of ctx
}

// maxMovePause is the longest time between two moves while every node is crowded.
const maxMovePause = 10 * time.Minute

// avoidCrowding makes the next address the preferred one if a keep-alive reports that its node
// serves many clients. The caller holds c.mu.
func (c *Client) avoidCrowding(crowded bool, now time.Duration) {
	if now < c.stayUntil || len(c.nodes) == 1 {
		return
	}
	if !crowded {
		c.movePause = 0
		return
	}
	c.movePause = min(max(4*c.movePause, time.Second), maxMovePause)
	c.stayUntil = now + apiclient.Jitter(c.movePause)
	node := int(c.preferred.Load())
	c.prefer((node + 1) % len(c.nodes))
	go c.nodes[node].HTTP.CloseIdleConnections() // the node counts a client until it disconnects
}
