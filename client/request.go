package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/internal/apiclient"
	"github.com/miwnode/miwnode/internal/usercode"
)

const (
	// retryPause is the time between two rounds of failed attempts.
	retryPause = 200 * time.Millisecond
	// responseGrace is how long a node may take to report that a request timed out.
	responseGrace = time.Second
)

// request is a call of the API that is safe to send more than once, to any node.
type request struct {
	method, path string
	query        url.Values
	body         any
	// leasesRevision is the header apiclient.LeasesRevisionHeader of a keep-alive.
	leasesRevision string
	// waiting replaces body for an acquire. It returns the body and the time that is left to
	// wait for the key.
	waiting func() (body any, wait time.Duration)
	// overdue receives when the cluster has granted the key, so that a response is due.
	overdue <-chan struct{}
	// once sends an Idempotency-Key. A cluster keeps only 10,000 of those, so requests that
	// are idempotent in themselves send none.
	once bool
	// keyOptional drops that key if the cluster has no room for it.
	keyOptional bool
	timed       bool             // do must return when the request was sent
	timeout     time.Duration    // for each attempt; the default is Config.Timeout
	retry       func(error) bool // the default is Config.Retry
}

func always(error) bool { return true }

// attempt is the result of sending a request to one node.
type attempt struct {
	node int
	sent time.Duration
	body []byte
	err  error
}

// call is a request in progress. It has at most one attempt in flight for each node, or two if
// the response is overdue.
//
// A slow attempt is not cancelled when the next one starts. Its node may only be waiting for an
// election, and a cancelled acquire would lose its place in the queue.
type call struct {
	c       *Client
	req     request
	key     string // the Idempotency-Key
	results chan attempt
	busy    map[int]int  // attempts in flight, for the nodes that have any
	dropped map[int]bool // nodes that cannot serve the request
	next    int          // the node to try next
}

// do sends req until a node gives a final response, and decodes that into out. If req is timed,
// it returns when the successful attempt was sent.
func (c *Client) do(ctx context.Context, req request, out any) (sent time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k := &call{
		c: c, req: req, results: make(chan attempt, 2*len(c.nodes)),
		busy: map[int]int{}, dropped: map[int]bool{}, next: int(c.preferred.Load()),
	}
	if req.once {
		k.key = rand.Text()
	}
	a := k.run(ctx)
	if a.err == nil && out != nil {
		if err := json.Unmarshal(a.body, out); err != nil {
			return 0, fmt.Errorf("the server at %s is not a miwnode: %w", c.nodes[a.node].Addr, err)
		}
	}
	return a.sent, a.err
}

func (k *call) run(ctx context.Context) attempt {
	// A keep-alive must be able to reach a third node well within its interval.
	patience := min(500*time.Millisecond, renewEvery(k.c.cfg.TTL)/3)
	timer := time.NewTimer(patience)
	defer timer.Stop()
	if ctx.Err() == nil {
		k.start(ctx)
	}
	var last error
	for failures, again := 0, true; ; {
		done := ctx.Done()
		if len(k.busy) > 0 {
			done = nil // the attempts end with ctx, and say more
		} else if !again {
			return attempt{err: unavailable(ctx, last)}
		}
		select {
		case <-done:
			again = false
		case <-timer.C:
			if again && ctx.Err() == nil {
				k.start(ctx)
				timer.Reset(patience)
			}
		case <-k.req.overdue:
			k.repeat(ctx)
		case a := <-k.results:
			if k.busy[a.node]--; k.busy[a.node] == 0 {
				delete(k.busy, a.node)
			}
			switch outcome := outcomeOf(a.err); {
			case outcome == final:
				k.c.prefer(a.node)
				return a
			case ctx.Err() != nil:
				if k.queued(a) {
					return attempt{err: context.Cause(ctx)}
				}
				// An error caused by ctx is less informative than the previous one.
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					last = cmp.Or(last, a.err)
				}
				continue
			case outcome == unusable:
				if k.dropped[a.node] = true; len(k.dropped) == len(k.c.nodes) {
					return a
				}
			case k.key != "" && k.req.keyOptional && codeOf(a.err) == "overloaded":
				k.key = "" // the table of keys may be full
			case again:
				again, a.err = k.retry(a.err)
			}
			last = a.err
			if failures++; failures%len(k.c.nodes) == 0 {
				timer.Reset(retryPause)
			} else {
				timer.Reset(0)
			}
		}
	}
}

// retry reports whether to try again after err. It returns err, with the reason if Config.Retry
// did not return.
func (k *call) retry(err error) (again bool, _ error) {
	if k.req.retry != nil {
		return k.req.retry(err), err
	}
	if k.c.cfg.Retry == nil {
		return true, err
	}
	if failure := usercode.Do(func() { again = k.c.cfg.Retry(err) }); failure != nil {
		k.c.cfg.Logger.Error("Config.Retry failed", "error", failure)
		return false, fmt.Errorf("%w (Config.Retry: %v)", err, failure)
	}
	return again, err
}

// content returns the body of the next attempt, and how long the node may wait for a key.
func (k *call) content() (body any, wait time.Duration) {
	if k.req.waiting != nil {
		return k.req.waiting()
	}
	return k.req.body, 0
}

// queued reports whether a was waiting for a key, so that no response was due yet.
func (k *call) queued(a attempt) bool {
	_, wait := k.content()
	e, ok := errors.AsType[*apiclient.UnreachableError](a.err)
	return wait > 0 && ok && e.Sent
}

// start sends the request to the next node that is neither busy nor dropped, if there is one.
func (k *call) start(ctx context.Context) {
	_, wait := k.content()
	candidates := len(k.c.nodes)
	if wait > 0 && len(k.busy) > 0 {
		// A node that hangs looks like one that waits for the key. Only the keep-alives can
		// tell, so follow them.
		k.next, candidates = int(k.c.preferred.Load()), 1
	}
	for range candidates {
		node := k.next
		k.next = (node + 1) % len(k.c.nodes)
		if k.busy[node] == 0 && !k.dropped[node] {
			k.launch(ctx, node, func() {})
			return
		}
	}
}

// repeat sends an overdue acquire to the node that serves the keep-alives, even if that node
// has it already: its connection may be dead. The key is granted, so this attempt need not wait.
func (k *call) repeat(ctx context.Context) {
	if node := int(k.c.preferred.Load()); k.busy[node] < 2 {
		ctx, cancel := context.WithTimeout(ctx, k.c.cfg.Timeout)
		k.launch(ctx, node, cancel)
	}
}

// launch makes an attempt in the background, and then calls done.
func (k *call) launch(ctx context.Context, node int, done func()) {
	body, wait := k.content()
	req := apiclient.Request{Method: k.req.method, Path: k.req.path, Body: body, IdempotencyKey: k.key, LeasesRevision: k.req.leasesRevision}
	k.busy[node]++
	go func() {
		defer done()
		k.results <- k.send(ctx, node, req, wait)
	}()
}

// send makes one attempt.
func (k *call) send(ctx context.Context, node int, req apiclient.Request, wait time.Duration) attempt {
	timeout := cmp.Or(k.req.timeout, k.c.cfg.Timeout)
	if end, ok := ctx.Deadline(); ok && k.req.waiting == nil {
		// Leave the node time to report the cause before ctx expires.
		timeout = max(100*time.Millisecond, min(timeout, time.Until(end)-300*time.Millisecond))
	}
	ctx, cancel := context.WithTimeout(ctx, wait+timeout+responseGrace)
	defer cancel()
	req.Query = url.Values{"timeout": {(wait + timeout).String()}}
	maps.Copy(req.Query, k.req.query)
	for {
		a := attempt{node: node}
		if k.req.timed {
			a.sent = k.c.now()
		}
		req.Token = *k.c.token.Load()
		var head struct{ Revision *uint64 } // in every response of a node, but a DELETE has no body
		a.body, a.err = k.c.nodes[node].Do(ctx, req, &head)
		if a.err == nil && head.Revision == nil && (req.Method != "DELETE" || len(a.body) > 0) {
			a.err = fmt.Errorf("the server at %s is not a miwnode: its response has no revision", k.c.nodes[node].Addr)
		}
		if e, ok := a.err.(*apiclient.Error); ok && e.Code != "" {
			a.err = &Error{Code: e.Code, Message: e.Message, response: e}
		}
		if codeOf(a.err) != "unauthenticated" || k.c.readToken() != nil || *k.c.token.Load() == req.Token {
			return a
		}
	}
}

// prefer makes node the first one that later requests try.
func (c *Client) prefer(node int) {
	if before := int(c.preferred.Swap(int64(node))); before != node {
		c.cfg.Logger.Info("switched to another node", "from", c.nodes[before].Addr, "to", c.nodes[node].Addr)
	}
}
