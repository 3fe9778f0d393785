package schedule

import (
	"slices"
	"sync"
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
	admitted chan struct{} // closed once it has a slot
}

// join returns a ticket at the end of the queue.
func (s *slots) join() *ticket {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := &ticket{s, make(chan struct{})}
	if s.queue = append(s.queue, t); len(s.queue) <= s.limit {
		close(t.admitted)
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
		close(s.queue[s.limit-1].admitted)
	}
}
