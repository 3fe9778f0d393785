package fsm

import (
	"strings"

	"github.com/miwnode/miwnode/internal/shared/slotkey"
)

// A purpose is what a key is acquired for. The numbers are stored in snapshots.
type purpose uint8

const (
	otherPurpose purpose = iota // or unknown; see LedgerEntry.unstored
	singletonPurpose
	slotPurpose // a singleton with a limit
	oncePurpose
	numPurposes
)

// OnceAdvice explains why a Once is not treated as a singleton.
const OnceAdvice = "it is a Once, which cannot be paused or moved because other work waits for it; to stop it, deploy a version without it"

func purposeOf(kind HolderKind, limit uint16) purpose {
	switch {
	case kind.IsSingleton() && limit != 0:
		return slotPurpose
	case kind.IsSingleton():
		return singletonPurpose
	case kind == HolderOnce:
		return oncePurpose
	}
	return otherPurpose
}

// CheckSingleton returns nil if key is paused or is that of a singleton. It returns [ErrWrongState] if
// the key has another use, and [ErrNotFound] if the state has no trace of it. It may scan the whole
// ledger, because a singleton neither holds its key nor waits for it after a failure or during a drain.
func (v *View) CheckSingleton(key string) error {
	var live [numPurposes]bool
	for l := range v.LeasesOf(key) {
		live[purposeOf(l.Kind(), l.limit)] = true
	}
	for w := range v.Waiters(key) {
		live[purposeOf(w.kind(), 0)] = true
	}
	refuse := func(what string) error { return Errorf(CodeWrongState, "%q is not a singleton: %s", key, what) }
	const slot = "it is a slot; omit the # and its number"
	switch l, held := v.Lease(key); {
	case strings.HasPrefix(key, "miw/"):
		return refuse("it is the cluster's own work")
	case v.pauseOf(key) != nil:
		return nil
	case held && l.limit != 0:
		return refuse(slot)
	case live[singletonPurpose] || live[slotPurpose]:
		return nil
	}
	last, used := v.lastWork(key)
	name, workload, nested := strings.Cut(key, "/")
	g, grouped := v.groups.Get(name)
	wanted := false
	if grouped = grouped && nested; grouped {
		_, wanted = g.find(workload)
	}
	switch c, ok := v.Checkpoint(key); {
	case live[oncePurpose], last.purpose == oncePurpose, last.purpose == otherPurpose && ok && c.Done:
		return refuse(OnceAdvice)
	case wanted:
		return refuse("it is a workload of the group " + name)
	case last.purpose == slotPurpose && last.Key == key:
		return refuse(slot)
	case last.purpose != otherPurpose, last.Token != 0 && !grouped:
		return nil
	case live[otherPurpose], used && !grouped:
		return refuse("it is known only as a lock; miwnode revoke stops the holder of a lock")
	}
	return Errorf(CodeNotFound, "no singleton has held or waited for the key %q; see miwnode leases", key)
}

// lastWork returns the newest past grant of key or its slots that was not a lock, or the zero entry.
// used reports whether there is any past grant.
func (v *View) lastWork(key string) (last LedgerEntry, used bool) {
	for e := range v.ledger.all() {
		if !strings.HasPrefix(e.Key, key) {
			continue
		}
		if requested, _, slot := slotkey.Split(e.Key); e.Key == key || slot && requested == key && e.purpose != singletonPurpose {
			// If a snapshot has omitted the purpose, the class or else a failure marks work.
			failed := e.class == unclassified && e.EndReason == EndReleased && !e.endedCleanly()
			if used = true; e.Token > last.Token && (e.purpose != otherPurpose || !e.unstored && (e.class == declaredGrant || failed)) {
				last = *e
			}
		}
	}
	return last, used
}
