package fsm

import (
	"iter"
	"slices"
	"sort"
)

// Leases yields, in key order, the session's leases whose key is greater than after.
func (s *Session) Leases(after string) iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		if s.leases != nil {
			s.leases.Ascend(after, func(key string, l *Lease) bool { return key == after || yield(l) })
		}
	}
}

// endedLeases is the recent history of a session's leases. It is not replicated state: snapshots
// omit it, and no command depends on it. Copies of a session share the list, which only the newest
// copy appends to.
type endedLeases struct {
	after uint64 // the list has every lease that ended after this revision
	list  []endedLease
}

type endedLease struct{ token, acquired, ended uint64 }

// removeLease requires a session returned by markLeasesChanged.
func (s *Session) removeLease(l *Lease) {
	s.leases.Delete(l.Key)
	if l.isWork() {
		s.work--
	}
	if !s.Client {
		return
	}
	list := append(s.ended.list, endedLease{l.Token, l.AcquiredRevision, s.ChangedRevision})
	// Once more leases have ended than remain, listing those that remain costs less.
	if held := s.LeaseCount(); len(list) > 2*held {
		drop := len(list) - held
		s.ended.after, list = list[drop-1].ended, slices.Clone(list[drop:])
	}
	s.ended.list = list
}

// EndedSince returns the tokens of the leases that a client session held at the given revision and
// no longer holds. It reports false if this replica's history does not cover that revision.
func (s *Session) EndedSince(revision uint64) (tokens iter.Seq[uint64], ok bool) {
	if !s.Client || revision < s.ended.after || revision > s.ChangedRevision {
		return nil, false
	}
	list := s.ended.list
	list = list[sort.Search(len(list), func(i int) bool { return list[i].ended > revision }):]
	return func(yield func(uint64) bool) {
		for _, l := range list {
			if l.acquired <= revision && !yield(l.token) {
				return
			}
		}
	}, true
}
