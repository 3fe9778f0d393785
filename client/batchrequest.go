package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// How long a node gets no batches after one has failed, and after it has refused the route.
const (
	pauseAfterFailure = time.Second
	pauseAfterRefusal = time.Minute
)

type batchRequest struct {
	Items []batchItem `json:"items"`
}

// batchItem has exactly one of its exported fields.
type batchItem struct {
	Acquire   *acquireRequest `json:"acquire,omitempty"`
	Release   *releaseRequest `json:"release,omitempty"`
	KeepAlive *batchKeepAlive `json:"keepalive,omitempty"`

	// patience is how long the caller can wait. A batch times out after the shortest patience of
	// its items, but not before batchTimeout.
	patience time.Duration
}

type batchKeepAlive struct {
	SessionID   string `json:"session_id"`
	LeasesSince uint64 `json:"leases_since,omitempty"`
}

type batchResponse struct {
	Results []batchResult `json:"results"`
}

type batchResult struct {
	Status int `json:"status"`
	Body   struct {
		keepAliveResponse
		Key   string           `json:"key"`
		Token uint64           `json:"token"`
		Error *apiclient.Error `json:"error"`
	} `json:"body"`
}

// textBytes returns the size of the item's fields that have no fixed length.
func (i batchItem) textBytes() int {
	switch {
	case i.Acquire != nil:
		return len(i.Acquire.Key)
	case i.Release != nil:
		return len(i.Release.Key) + len(i.Release.Failure)
	}
	return 0
}

// finalFor reports whether r is a complete response to item that every node would give.
func (r *batchResult) finalFor(item batchItem) bool {
	switch {
	case r.Body.Error != nil:
		return r.Status >= http.StatusBadRequest && r.Body.Error.Code != "" && outcomeOf(r.err()) == final
	case r.Status != http.StatusOK || r.Body.Revision == 0:
		return false
	}
	return (r.Body.Token != 0) == (item.Acquire != nil) && (r.Body.TrustedFor != 0) == (item.KeepAlive != nil)
}

func (r *batchResult) err() error {
	if r.Body.Error == nil {
		return nil
	}
	e := *r.Body.Error
	e.Status = r.Status
	return &Error{Code: e.Code, Message: e.Message, response: &e}
}

// batchTimeout returns the usual timeout of a batch. It also limits a keep-alive's time in the queue.
func (c *Client) batchTimeout() time.Duration {
	return min(c.patience(), c.cfg.Timeout/2)
}

// sendBatch makes one request, and gives each call its result if that is final.
func (c *Client) sendBatch(node int, calls []*batchCall, timeout time.Duration) error {
	items := make([]batchItem, len(calls))
	for i, k := range calls {
		items[i] = k.item
	}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	req := apiclient.Request{
		Method: "POST", Path: "/v1/batch", Body: batchRequest{items}, Token: *c.token.Load(),
		Query: url.Values{"timeout": {(2 * timeout).String()}},
	}
	resp := batchResponse{Results: make([]batchResult, 0, len(calls))}
	sent := c.now()
	if _, err := c.nodes[node].Do(ctx, req, &resp); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) && int(c.preferred.Load()) == node {
			c.prefer((node + 1) % len(c.nodes)) // the calls have waited long enough for this node
		}
		return err
	}
	if len(resp.Results) != len(calls) {
		return fmt.Errorf("a batch of %d items has %d results", len(calls), len(resp.Results))
	}
	for i, k := range calls {
		if r := &resp.Results[i]; r.finalFor(k.item) {
			k.sent, k.result = sent, r
		}
	}
	return nil
}

// pauseAfter returns how long a node gets no batches after err. A proxy can refuse the route
// with any status. A 401 ends when the token has been reloaded.
func pauseAfter(err error) time.Duration {
	if e, ok := errors.AsType[*apiclient.Error](err); ok && e.Status != http.StatusUnauthorized && outcomeOf(err) != transient {
		return pauseAfterRefusal
	}
	return pauseAfterFailure
}
