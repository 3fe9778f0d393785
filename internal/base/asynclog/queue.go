package asynclog

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxQueueBytes   = 8 << 20
	maxProcessBytes = 64 << 20 // all queues together
	entrySize       = 512      // estimated, without text
	goroutineSize   = 8 << 10  // estimated

	// A destination is fast if it accepts throttleBytes within throttleTimeout.
	throttleBytes   = 512 << 10
	throttleTimeout = 200 * time.Millisecond

	reportInterval = 10 * time.Second // between warnings while the queue never empties
)

var (
	processBytes atomic.Int64
	dropped      atomic.Uint64
)

// Dropped returns the number of records that this process has dropped.
func Dropped() uint64 { return dropped.Load() }

type entry struct {
	ctx    context.Context
	target *target
	record slog.Record
	size   int
	next   *entry
	done   chan struct{} // closed when it leaves the queue; nil if nobody waits
}

// queue holds the records that the handler has not accepted yet. Its goroutine
// runs while head is not nil.
type queue struct {
	root       slog.Handler
	unreported atomic.Uint64 // dropped since the last warning
	debug      atomic.Bool   // the handler wanted the latest debug record
	reported   time.Time     // used by the goroutine only

	mu         sync.Mutex
	head, tail *entry // head is being written
	bytes      int
	slow       bool // throttle has timed out since the queue was last empty
}

// capacity is how far records of a level may fill a queue. The rest is reserved
// for more important ones.
func capacity(level slog.Level) int {
	switch {
	case level < slog.LevelInfo:
		return maxQueueBytes / 2
	case level < slog.LevelWarn:
		return maxQueueBytes / 4 * 3
	}
	return maxQueueBytes
}

func (q *queue) push(e *entry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.head == nil {
		e.size += goroutineSize
	}
	if q.bytes+e.size > capacity(e.record.Level) || processBytes.Load()+int64(e.size) > maxProcessBytes {
		if e.record.Level >= slog.LevelInfo || q.debug.Load() {
			q.drop()
		}
		return
	}
	q.bytes += e.size
	processBytes.Add(int64(e.size))
	if q.head == nil {
		q.head = e
		go q.drain(e)
	} else {
		q.tail.next = e
	}
	q.tail = e
}

// pop removes the head and returns the next entry, if any.
func (q *queue) pop() *entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.head
	q.bytes -= e.size
	processBytes.Add(-int64(e.size))
	if e.done != nil {
		close(e.done)
	}
	if q.head = e.next; q.head == nil {
		q.tail, q.slow = nil, false
	}
	return q.head
}

func (q *queue) drop() {
	q.unreported.Add(1)
	dropped.Add(1)
}

// drain writes entries, starting with the head e, until the queue is empty.
func (q *queue) drain(e *entry) {
	defer func() {
		if e == nil {
			return
		}
		_ = recover() // the handler panicked or called runtime.Goexit
		q.drop()
		if next := q.pop(); next != nil {
			go q.drain(next)
		}
	}()
	for working := false; e != nil; e = q.pop() {
		h := e.target.resolve()
		enabled := h.Enabled(e.ctx, e.record.Level)
		if e.record.Level < slog.LevelInfo {
			q.debug.Store(enabled)
		}
		if enabled {
			if working = h.Handle(e.ctx, e.record) == nil; !working {
				q.drop()
			}
		}
		if working && q.unreported.Load() > 0 {
			q.report()
		}
	}
}

// report logs how many records were dropped.
func (q *queue) report() {
	q.mu.Lock()
	last := q.head == q.tail
	q.mu.Unlock()
	if !last && time.Since(q.reported) < reportInterval {
		return
	}
	q.reported = time.Now()
	ctx, n := context.Background(), q.unreported.Load()
	for _, level := range []slog.Level{slog.LevelWarn, slog.LevelError} {
		if !q.root.Enabled(ctx, level) {
			continue
		}
		r := slog.NewRecord(q.reported, level, "log records were dropped: the log output was blocked, too slow or failing", 0)
		r.AddAttrs(slog.Uint64("dropped", n))
		if q.root.Handle(ctx, r) == nil {
			q.unreported.Add(-n)
		}
		return
	}
}

// wait reports whether the entries queued so far left the queue within timeout.
func (q *queue) wait(timeout time.Duration) bool {
	q.mu.Lock()
	e := q.tail
	if e != nil && e.done == nil {
		e.done = make(chan struct{})
	}
	q.mu.Unlock()
	if e == nil {
		return true
	}
	select {
	case <-e.done:
		return true
	case <-time.After(timeout):
		return false
	}
}

func (q *queue) throttle() {
	q.mu.Lock()
	behind := q.bytes >= throttleBytes && !q.slow
	q.mu.Unlock()
	if behind && !q.wait(throttleTimeout) {
		q.mu.Lock()
		q.slow = q.head != nil
		q.mu.Unlock()
	}
}
