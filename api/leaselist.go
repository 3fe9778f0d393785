package api

import (
	"iter"
	"slices"
	"strconv"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// knownList names the list of leases that the sender of a keep-alive already has.
type knownList struct {
	named    bool   // the sender understands leases_revision
	changes  bool   // it also accepts a response that has only the changes
	revision uint64 // 0 if it has no list
}

// knownList reads the headers of a keep-alive.
func (c *call) knownList() (knownList, error) {
	for _, name := range []string{apiclient.LeasesSinceHeader, apiclient.LeasesRevisionHeader} {
		if value := c.r.Header.Get(name); value != "" {
			revision, err := strconv.ParseUint(value, 10, 64)
			if err != nil {
				return knownList{}, invalid("%s is %.100q: it must be the leases_revision of a keep-alive, or 0", name, value)
			}
			return knownList{named: true, changes: name == apiclient.LeasesSinceHeader, revision: revision}, nil
		}
	}
	return knownList{}, nil
}

// update adds to resp what the sender needs to know the leases of s. It calls fits with the number
// of entries before it copies any, and reports false if they do not fit.
func (k knownList) update(resp *wire.KeptAlive, s *fsm.Session, fits func(entries int) bool) bool {
	if k.named {
		resp.LeasesRevision = s.ChangedRevision
	}
	if resp.Unchanged = k.revision != 0 && k.revision == s.ChangedRevision; resp.Unchanged {
		return true
	}
	ended, covered := s.EndedSince(k.revision)
	if !k.changes || k.revision == 0 || !covered {
		if !fits(s.LeaseCount()) {
			return false
		}
		resp.Leases = keptLeases(s.Leases(""), s.LeaseCount())
		return true
	}
	changed := func(yield func(*fsm.Lease) bool) {
		for l := range s.Leases("") {
			if l.ChangedRevision > k.revision && !yield(l) {
				return
			}
		}
	}
	n := lengthOf(changed)
	if !fits(n + lengthOf(ended)) {
		return false
	}
	resp.Since, resp.Leases, resp.Ended = k.revision, keptLeases(changed, n), slices.Collect(ended)
	return true
}

func lengthOf[T any](seq iter.Seq[T]) (n int) {
	for range seq {
		n++
	}
	return n
}
