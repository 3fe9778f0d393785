package client

import (
	"context"
	"time"
)

// Each function in this file tries a batch first, and then req, which takes the route of its own.

// sendAcquire asks for a key. A batch can only try, so a caller that waits sends req after a
// refusal. Both have the same holder name, and so get the same grant.
func (s *Session) sendAcquire(ctx context.Context, a *acquisition, body acquireRequest, req request) (resp acquireResponse, err error) {
	if b := &s.c.batches; a.minHold == 0 { // only a withdrawal ends the hold of an abandoned grant
		k := b.join(ctx, &b.writes, batchItem{Acquire: &body})
		defer b.writes.leave()
		if k.wait() && (k.result.Body.Error == nil || a.remaining() == 0) {
			return acquireResponse{Revision: k.result.Body.Revision, Key: k.result.Body.Key, Token: k.result.Body.Token, Inherit: true}, k.result.err()
		}
		if k != nil && ctx.Err() != nil {
			go func() {
				<-k.done
				s.renewSoon() // finds a grant that nobody waits for
			}()
		}
	}
	_, err = s.c.do(ctx, req, &resp)
	return resp, err
}

// sendRelease releases a grant.
func (c *Client) sendRelease(ctx context.Context, body releaseRequest, retry func(error) bool) error {
	k := c.batches.join(ctx, &c.batches.writes, batchItem{Release: &body, patience: c.batchPatience(ctx, nil)})
	defer c.batches.writes.leave()
	if k.wait() {
		return k.result.err()
	}
	select {
	case c.releases <- struct{}{}:
		defer func() { <-c.releases }()
	case <-ctx.Done():
		return unavailable(ctx, nil)
	}
	_, err := c.do(ctx, request{method: "POST", path: "/v1/leases/release", body: body, retry: retry}, nil)
	return err
}

// sendKeepAlive renews a session. It returns when the successful attempt was sent.
func (s *Session) sendKeepAlive(known uint64, req request, resp *keepAliveResponse) (sent time.Duration, err error) {
	b := &s.c.batches
	item := batchItem{KeepAlive: &batchKeepAlive{SessionID: s.id, LeasesSince: known}, patience: s.c.batchPatience(s.ctx, req.left)}
	k := b.join(s.ctx, &b.keepAlives, item)
	defer b.keepAlives.leave()
	if k.wait() {
		*resp = k.result.Body.keepAliveResponse
		return k.sent, k.result.err()
	}
	lateAfter := max(s.c.patience(), min(time.Duration(s.c.repeatAfter.Load()), req.left()/2))
	if k != nil {
		lateAfter -= time.Since(k.queued)
	}
	defer s.c.suspendWatchesAfter(lateAfter)()
	return s.c.do(s.ctx, req, resp)
}
