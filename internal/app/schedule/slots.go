package schedule

import (
	"slices"
	"sync"
	"time"
)

// slots limits the concurrent runs of a table, and admits holders in order of arrival. It is safe for
// concurrent use.
type slots struct {
	limit int

	mu    sync.Mutex
	queue []*ticket // the first limit of them have a slot
}

// ticket is a place in the queue for a slot.
type ticket struct {
	slots    *slots
	key      string        // of the schedule's lease
	admitted chan struct{} // closed once it has a slot
	since    time.Time     // when it got the slot; guarded by slots.mu
}

func (t *ticket) admit() {
	t.since = time.Now()
	close(t.admitted)
}

// join returns a ticket at the end of the queue.
func (s *slots) join(key string) *ticket {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := &ticket{slots: s, key: key, admitted: make(chan struct{})}
	if s.queue = append(s.queue, t); len(s.queue) <= s.limit {
		t.admit()
	}
	return t
}

// leave removes t from the queue, and passes on its slot if it has one. It must be called once.
func (t *ticket) leave() {
	s := t.slots
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.queue, t)
	if s.queue = slices.Delete(s.queue, i, i+1); i < s.limit && len(s.queue) >= s.limit {
		s.queue[s.limit-1].admit()
	}
}

// blocking returns for how long each schedule has had its slot, by lease key, and how many wait for
// one. It returns nil if none waits.
func (s *slots) blocking() (held map[string]time.Duration, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) <= s.limit {
		return nil, 0
	}
	held = make(map[string]time.Duration, s.limit)
	for _, t := range s.queue[:s.limit] {
		held[t.key] = time.Since(t.since)
	}
	return held, len(s.queue) - s.limit
}
