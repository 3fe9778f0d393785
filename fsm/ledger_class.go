package fsm

import (
	"iter"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// lockTime is how long a lease must be held to be more than a short lock.
const lockTime = time.Minute

// listedAfter is how long a lease must have been held to be listed as work while it is still held.
const listedAfter = 5 * time.Second

// A grantClass selects the ring of a ledger entry. The numbers are stored in snapshots.
type grantClass uint8

const (
	unclassified  grantClass = iota // annotations, and grants that ended below stateversion.Classes
	declaredGrant                   // work that should always have an owner
	otherGrant                      // a job, or a lease that was held for lockTime or had a minimum hold
	lockGrant
	numClasses
)

// declared reports whether the lease is held for work that should always have an owner, such as a
// singleton or a workload, rather than as a lock.
func (l *Lease) declared() bool {
	return l.Group != "" || l.Kind().isDeclared() || strings.HasPrefix(l.Key, "miw/")
}

// class returns the class that the grant has if it ends at the given time.
func (l *Lease) class(end int64) grantClass {
	switch {
	case l.declared():
		return declaredGrant
	case time.Duration(end-l.AcquiredAt) >= lockTime, l.MinHold > 0, l.Kind() == HolderJob, l.Kind() == HolderSlot:
		return otherGrant
	}
	return lockGrant
}

// storedClass returns the class to record for l in the current entry.
func (s *State) storedClass(l *Lease) grantClass {
	if s.cluster.version < stateversion.Classes {
		return unclassified
	}
	return l.class(s.stamp)
}

// ledger has a ring for each class. They share the limits, and the largest one evicts, so a class
// that stays below an equal share loses nothing.
type ledger [numClasses]ledgerRing

type ledgerRing struct {
	ring[LedgerEntry]
	bytes int
}

// load returns how much of the nearer limit the ring uses, where maxRingBytes is all of it.
func (r *ledgerRing) load() int { return max(r.bytes, r.len()*(maxRingBytes/LedgerRingSize)) }

func (l *ledger) full() bool {
	n := 0
	for i := range l {
		n += l[i].len()
	}
	return n == LedgerRingSize
}

func (l *ledger) push(e LedgerEntry) {
	l[e.class].bytes += l[e.class].push(e).cost().bytes
}

// evict removes the oldest entry of the largest ring, and returns its cost.
func (l *ledger) evict() cost {
	largest := &l[0]
	for i := range l {
		if l[i].load() > largest.load() {
			largest = &l[i]
		}
	}
	c := largest.pop().cost()
	largest.bytes -= c.bytes
	return c
}

// all yields the entries by class, and then oldest first.
func (l *ledger) all() iter.Seq[*LedgerEntry] {
	return func(yield func(*LedgerEntry) bool) {
		for class := range l {
			for i := range l[class].len() {
				if !yield(l[class].at(i)) {
					return
				}
			}
		}
	}
}

// adjacent reports whether no grant between two retained grants of a key can have been evicted. It
// assumes that the key of declared work is not also used as a lock. It is also true if the former
// holder died, because the bound on the downtime then holds either way.
func (l *ledger) adjacent(former, next *LedgerEntry) bool {
	if former.EndedRevision == next.GrantedRevision || former.EndReason.Died() {
		return true
	}
	for class := range numClasses {
		r := &l[class]
		if class != unclassified && (class == declaredGrant) != (next.class == declaredGrant) {
			continue
		}
		// A ring that has evicted is never much smaller than an equal share.
		if r.load() > maxRingBytes/(len(l)+1) && r.at(0).EndedRevision > former.EndedRevision {
			return false
		}
	}
	return true
}

// mayBeLock reports whether an entry is that of a short lock or, if it has no class, looks like it.
func (v *View) mayBeLock(e *LedgerEntry) bool {
	if e.class != unclassified {
		return e.class == lockGrant
	}
	if e.EndReason != EndSlept && !e.endedCleanly() || time.Duration(e.EndedAt-e.GrantedAt) >= lockTime {
		return false
	}
	name, _, nested := strings.Cut(e.Key, "/")
	_, grouped := v.groups.Get(name)
	_, hasCheckpoint := v.checkpoints.Get(e.Key)
	l, held := v.leases.Get(e.Key)
	return !(nested && grouped || hasCheckpoint || held && l.declared())
}

// workKeys returns the keys that have a ledger entry other than that of a short lock.
func (v *View) workKeys() map[string]bool {
	keys := map[string]bool{}
	for e := range v.ledger.all() {
		if !v.mayBeLock(e) {
			keys[e.Key] = true
		}
	}
	return keys
}
