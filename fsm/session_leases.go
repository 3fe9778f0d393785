package fsm

import "iter"

// Leases yields, in key order, the session's leases whose key is greater than after.
func (s *Session) Leases(after string) iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		if s.leases != nil {
			s.leases.Ascend(after, func(key string, l *Lease) bool { return key == after || yield(l) })
		}
	}
}
