package api

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// stallTime is how long the responses in a budget may go unread before further ones are refused
// instead of queued.
const stallTime = 2 * time.Second

// budget bounds the memory of a set of responses. A response that is larger than the budget takes
// all of it, so that every response can be sent.
type budget struct {
	size     int
	free     *semaphore.Weighted
	created  time.Time
	progress atomic.Int64 // when a response last began or was written to, since created
}

func newBudget(size int) *budget {
	return &budget{size: size, free: semaphore.NewWeighted(int64(size)), created: time.Now()}
}

func (b *budget) noteProgress() { b.progress.Store(int64(time.Since(b.created))) }

func (b *budget) untilStalled() time.Duration {
	return time.Duration(b.progress.Load()) + stallTime - time.Since(b.created)
}

// cancelWhenStalled returns after it has called cancel, or when ctx is done.
func (b *budget) cancelWhenStalled(ctx context.Context, cancel func()) {
	for b.untilStalled() > 0 {
		select {
		case <-time.After(b.untilStalled()):
		case <-ctx.Done():
			return
		}
	}
	cancel()
}

// reservation is the part of a budget that one response holds. The zero value holds nothing.
type reservation struct {
	budget *budget
	size   int
}

// try extends the reservation to size bytes of b, if they are free. Otherwise it releases it.
func (r *reservation) try(b *budget, size int) bool {
	if r.budget != b {
		r.release()
	}
	ok := r.extend(b, min(size, b.size))
	if !ok {
		r.release()
	}
	return ok
}

// extend extends a reservation that is empty or of b to size bytes, if they are free.
func (r *reservation) extend(b *budget, size int) bool {
	size = max(r.size, size)
	if size > r.size && !b.free.TryAcquire(int64(size-r.size)) {
		return false
	}
	*r = reservation{b, size}
	b.noteProgress()
	return true
}

// wait replaces the reservation with size bytes of b. It gives up when ctx is done, or when none of
// the responses in b is being read.
func (r *reservation) wait(ctx context.Context, b *budget, size int) bool {
	r.release()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go b.cancelWhenStalled(ctx, cancel)
	size = min(size, b.size)
	if b.free.Acquire(ctx, int64(size)) != nil {
		return false
	}
	*r = reservation{b, size}
	b.noteProgress()
	return true
}

func (r *reservation) release() {
	if r.budget != nil {
		r.budget.free.Release(int64(r.size))
	}
	*r = reservation{}
}
