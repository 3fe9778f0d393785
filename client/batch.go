package client

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

const (
	// maxBatches limits the batches in flight, apart from those older than batchTimeout. The next one fills meanwhile.
	maxBatches = 2
	// maxYields limits how often a sender lets other goroutines run before it sends.
	maxYields = 4
	// maxBatchText limits the text in a batch. With every byte escaped, the body is still below
	// the 1 MB that nginx accepts by default.
	maxBatchText = 128 << 10
)

// batcher sends the requests of concurrent callers together, in POST /v1/batch.
//
// A batch is one short attempt on the preferred node. A request that gets no final result from it
// takes its own route, with that route's retries and failover, so no call depends on batches.
type batcher struct {
	c *Client

	mu sync.Mutex
	// Keep-alives never share a batch with writes, which wait for the disk.
	writes, keepAlives batchQueue
	last               *batchQueue       // of the latest batch
	senders            int               // goroutines in sendLoop
	inFlight           int               // senders that have a batch
	pausedUntil        map[int]time.Time // by node
	slowPause          time.Duration     // after the last batch, if that timed out
}

// batchQueue holds the requests of one kind.
type batchQueue struct {
	active  atomic.Int64 // in progress, in a batch or not
	waiting []*batchCall
}

// batchCall is a request that waits for its batch.
type batchCall struct {
	item   batchItem
	ctx    context.Context
	queued time.Time
	done   chan struct{}

	// The rest is set before done is closed.
	sent   time.Duration
	result *batchResult // nil unless it is final
}

// join counts a request as active until the caller calls q.leave, and queues it for a batch. It
// returns nil if the request should take its own route, as it does when no other is active.
func (b *batcher) join(ctx context.Context, q *batchQueue, item batchItem) *batchCall {
	if q.active.Add(1) == 1 || ctx.Err() != nil || item.textBytes() > maxBatchText {
		return nil
	}
	k := &batchCall{item: item, ctx: ctx, queued: time.Now(), done: make(chan struct{})}
	b.mu.Lock()
	defer b.mu.Unlock()
	if k.queued.Before(b.pausedUntil[int(b.c.preferred.Load())]) {
		return nil
	}
	q.waiting = append(q.waiting, k)
	b.startSender()
	return k
}

func (q *batchQueue) leave() { q.active.Add(-1) }

// wait reports whether k, which may be nil, has got a final result before its context was done.
func (k *batchCall) wait() bool {
	if k == nil {
		return false
	}
	select {
	case <-k.done:
		return k.result != nil
	case <-k.ctx.Done():
		return false
	}
}

// waiting returns the number of queued calls. The caller holds b.mu.
func (b *batcher) waiting() int { return len(b.writes.waiting) + len(b.keepAlives.waiting) }

// startSender starts a sender if requests wait for one. The caller holds b.mu.
func (b *batcher) startSender() {
	if b.senders == b.inFlight && b.senders < maxBatches && b.waiting() > 0 {
		b.senders++
		go b.sendLoop()
	}
}

// sendLoop sends batches until no request waits.
func (b *batcher) sendLoop() {
	for {
		b.gather()
		calls := b.next()
		if len(calls) == 0 {
			return
		}
		usual, timeout := b.c.batchTimeout(), patienceOf(calls)
		if timeout <= usual {
			b.send(calls, usual, b.freeSlot)
			continue
		}
		// Free the slot after the usual timeout, so that urgent calls do not queue behind this batch.
		freeSlot := sync.OnceFunc(b.freeSlot)
		go b.send(calls, timeout, freeSlot)
		select {
		case <-calls[len(calls)-1].done:
		case <-time.After(usual):
			freeSlot()
		}
	}
}

// patienceOf returns how much longer all the calls are prepared to wait for a response.
func patienceOf(calls []*batchCall) time.Duration {
	now, least := time.Now(), maxRequestTime
	for _, k := range calls {
		least = min(least, k.item.patience-now.Sub(k.queued))
	}
	return least
}

// send sends a batch to the preferred node, and then wakes its callers.
func (b *batcher) send(calls []*batchCall, timeout time.Duration, freeSlot func()) {
	node := int(b.c.preferred.Load())
	b.finish(node, b.c.sendBatch(node, calls, timeout))
	freeSlot()
	for _, k := range calls {
		close(k.done)
	}
}

func (b *batcher) freeSlot() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFlight--
}

// gather lets the callers that are ready to run, such as those of the previous batch, join the
// next one. It takes no time if there are none.
func (b *batcher) gather() {
	before := 1
	for range maxYields {
		runtime.Gosched()
		b.mu.Lock()
		n := b.waiting()
		b.mu.Unlock()
		if n <= before || n >= apiclient.MaxBatchItems {
			return
		}
		before = n
	}
}

// next returns the calls of a sender's next batch. If there are none, the sender must stop.
func (b *batcher) next() []*batchCall {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keepAlives.dismiss(time.Now().Add(-b.c.batchTimeout()))
	order := []*batchQueue{&b.keepAlives, &b.writes}
	if b.last == order[0] { // the kinds take turns
		order[0], order[1] = order[1], order[0]
	}
	for _, q := range order {
		if calls := q.take(); len(calls) > 0 {
			b.last = q
			b.inFlight++
			b.startSender()
			return calls
		}
	}
	b.senders--
	return nil
}

// finish records the end of a batch. After a failure, requests take their own routes for a while.
func (b *batcher) finish(node int, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil {
		b.slowPause = 0
		return
	}
	now := time.Now()
	b.pausedUntil[node] = now.Add(pauseAfter(err))
	if errors.Is(err, context.DeadlineExceeded) { // on a slow link, every batch would only add its timeout
		b.slowPause = min(max(2*b.slowPause, pauseAfterFailure), pauseAfterRefusal)
		for other := range b.c.nodes {
			b.pausedUntil[other] = now.Add(b.slowPause)
		}
	}
	b.writes.dismiss(now)
	b.keepAlives.dismiss(now)
}

// take removes as many calls as fit into a batch, and drops those whose callers have given up.
func (q *batchQueue) take() []*batchCall {
	calls := make([]*batchCall, 0, min(len(q.waiting), apiclient.MaxBatchItems))
	for text := 0; len(q.waiting) > 0 && len(calls) < cap(calls); q.waiting = q.waiting[1:] {
		if k := q.waiting[0]; k.ctx.Err() != nil {
			close(k.done)
		} else if text += k.item.textBytes(); text <= maxBatchText {
			calls = append(calls, k)
		} else {
			break
		}
	}
	if len(q.waiting) == 0 {
		q.waiting = nil
	}
	return calls
}

// dismiss sends the calls that were queued up to the given time to their own routes.
func (q *batchQueue) dismiss(upTo time.Time) {
	for ; len(q.waiting) > 0 && !q.waiting[0].queued.After(upTo); q.waiting = q.waiting[1:] {
		close(q.waiting[0].done)
	}
}
