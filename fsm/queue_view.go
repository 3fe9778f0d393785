package fsm

import "iter"

// Awaited yields, in order, the keys in whose queues the session waits.
func (s *Session) Awaited() iter.Seq[string] {
	return func(yield func(string) bool) {
		if s.waits != nil {
			s.waits.Scan(func(key string, _ int) bool { return yield(key) })
		}
	}
}
