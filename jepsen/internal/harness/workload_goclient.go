package harness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/client"
	"github.com/miwnode/miwnode/internal/hook/clienthook"
)

const (
	// callerTick aligns the calls of different callers, so that they share batches.
	callerTick = 500 * time.Millisecond
	// longWait is the longest time for which one request is silent.
	longWait = 25 * time.Second
)

// goClient is a program that uses package client.
type goClient struct {
	*client.Client
	name string
	r    *Recorder
	rate float64 // of its clock
}

// NewGoClient connects a client to the network. A rate of 0 selects the real boot clock.
func NewGoClient(n *HTTPNetwork, cfg client.Config, rate float64) (*goClient, error) {
	c, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	g := &goClient{Client: c, name: cfg.Name, r: n.r, rate: 1}
	hooks := clienthook.Hooks{Transport: httpTransport{n, cfg.Name}, Inherited: func() { n.r.count(countInherited) }}
	if rate != 0 {
		g.rate = rate
		hooks.Now = func() time.Duration { return time.Hour + time.Duration(float64(n.r.Now())*rate) }
	}
	clienthook.Attach(c, hooks)
	return g, nil
}

// untilTick returns the time until a random one of the next n ticks.
func (c *goClient) untilTick(rng *rand.Rand, n int) time.Duration {
	return time.Duration(1+rng.IntN(n))*callerTick - c.r.Now()%callerTick
}

// acquirer is a client or one of its sessions.
type acquirer interface {
	Acquire(context.Context, string, ...client.AcquireOption) (*client.Lease, error)
}

// compete acquires a random key in a random way, and holds it for a while. busy ends the work,
// and ctx the calls.
func (c *goClient) compete(ctx, busy context.Context, a acquirer, rng *rand.Rand) {
	var options []client.AcquireOption
	var patience time.Duration // 0 is unlimited
	switch d := rng.IntN(10); {
	case d < 5:
		options = append(options, client.Try())
	case d < 7:
		options = append(options, client.WaitAtMost(draw(rng, 0, 3*time.Second)))
	case d < 9: // cancelled in a batch, during the commit or in the queue
		patience = draw(rng, time.Millisecond, 2*time.Millisecond) << rng.IntN(11)
	}
	if l := c.acquire(ctx, a, GoKeys[rng.IntN(len(GoKeys))], patience, options...); l != nil {
		ticks := []int{1, 1, 1, 2, 2, 4, 4, 24}[rng.IntN(8)] // sometimes longer than any TTL
		c.hold(ctx, busy, l, c.untilTick(rng, ticks), rng.IntN(2) == 0)
	}
}

// acquire returns a lease, or nil after an error that the faults explain.
func (c *goClient) acquire(ctx context.Context, a acquirer, key string, patience time.Duration, options ...client.AcquireOption) *client.Lease {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if patience > 0 {
		defer time.AfterFunc(patience, cancel).Stop()
	}
	began := c.r.Now()
	l, err := a.Acquire(ctx, key, options...)
	limited := len(options) > 0
	switch {
	case err == nil:
		if c.r.Now()-began > longWait {
			c.r.count(countLongWaits)
		}
	case ctx.Err() != nil:
		c.r.count(countCancelled)
	case limited && errors.Is(err, client.ErrHeld):
		c.r.count(countRefused)
	case limited && (errors.Is(err, client.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)):
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrRevoked), errors.Is(err, client.ErrMoved):
	default:
		c.gaveUp("acquire "+key, err)
	}
	return l
}

// gaveUp records the failure of a call that should have outlasted the faults.
func (c *goClient) gaveUp(call string, err error) {
	c.r.Found(clientsCheck, "%s: %s failed instead of retrying: %v", c.name, call, err)
}

// hold works under a lease and releases it.
func (c *goClient) hold(ctx, busy context.Context, l *client.Lease, d time.Duration, slow bool) {
	c.r.count(countLeases)
	c.Work(busy, l, d, slow)
	_ = l.Release(ctx) // the client retries in the background
}

// Work records a run that lasts for d, or until ctx is done or the lease ends. Slow work ignores
// the lease's context, and uses all the time that Remaining allows. The run never extends past
// that time, so a stall of this process cannot cause an overlap.
func (c *goClient) Work(ctx context.Context, l *client.Lease, d time.Duration, slow bool) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	if !slow {
		defer context.AfterFunc(l.Context(), cancel)()
	}
	run := Run{Proc: c.name, Key: l.Key(), Token: l.Token(), Start: c.r.Now(), End: "returned", Own: true}
	for working := true; working; {
		now := c.r.Now()
		left := time.Duration(float64(l.Remaining()) / c.rate)
		if left <= 0 {
			break
		}
		working = sleep(ctx, left)
		run.Stop = min(c.r.Now(), now+left)
	}
	if run.Stop > 0 {
		c.r.AddRun(run)
	}
	switch cause := context.Cause(l.Context()); {
	case errors.Is(cause, client.ErrRevoked):
		c.r.count(countRevoked)
	case errors.Is(cause, client.ErrMoved):
		c.r.count(countMoved)
	case errors.Is(cause, client.ErrLost):
		c.r.count(countLost)
	}
}

func goClientName(i int) string { return fmt.Sprintf("go%d", i+1) }
