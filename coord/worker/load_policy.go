package worker

import (
	"cmp"
	"hash/fnv"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Who drives a load, and when, is decided by each instance for itself, from the
// copy and from what it has seen: the lease of the load settles what they don't
// agree on. Nothing here has a clock.

// Times of the drive of a load.
const (
	// requesterHeadStart is what others leave to the instance that was asked to create
	// or reload a worker.
	requesterHeadStart = 100 * time.Millisecond
	// rankDelay is what each instance leaves to the one before it.
	rankDelay = 500 * time.Millisecond
	// missingRuntimeTimeout is how long no instance may have the runtime of a worker.
	missingRuntimeTimeout = 30 * time.Second
)

// Drivers of a load that die in a row, after which it fails, and after which it is
// suspected. It is more than the tries of a load: power that fails kills, too.
const (
	maxDriverDeaths = 5
	suspectAfter    = 3
)

// candidate is a member of the group as far as it matters for a load.
type candidate struct {
	member    *fsm.Member // nil in what decide is told
	instance  string
	available bool // it neither drains nor is cordoned
	provides  bool // it has the runtime
}

// candidatesFor are the members as they matter for a load that needs that; bare says
// that none of them provides it.
func candidatesFor(members []candidate, need string) (all []candidate, unprovided bool) {
	unprovided = true
	all = make([]candidate, len(members))
	for i, m := range members {
		all[i] = candidate{instance: m.instance, available: m.available, provides: m.member.Provides(need)}
		unprovided = unprovided && !all[i].provides
	}
	return all, unprovided
}

// loadStatus is what an instance knows of a worker that is loading.
type loadStatus struct {
	driven          bool      // somebody holds the lease of the load
	requestedHere   bool      // this instance was asked to create or reload it
	justRequested   bool      // somebody was, just now
	undrivenSince   time.Time // since when nobody drives it
	unprovidedSince time.Time // since when nobody provides its runtime; zero: somebody does
}

// loadAction is what an instance does about a worker that is loading.
type loadAction uint8

const (
	actionWait   loadAction = iota // for a change of the state, or until a time
	actionDrive                    // the load
	actionGiveUp                   // it: no instance has the runtime
)

// decide says what self does about the loading of a worker, now or at the time
// that comes with toWait; a zero time means: at a change of the state. members
// are in the order in which they joined.
func decide(id, self string, members []candidate, s loadStatus, now time.Time) (loadAction, time.Time) {
	if s.driven {
		return actionWait, time.Time{}
	}
	if !s.unprovidedSince.IsZero() {
		if giveUpInstance(members) != self {
			return actionWait, time.Time{}
		}
		return due(actionGiveUp, s.unprovidedSince.Add(missingRuntimeTimeout), now)
	}
	n := rank(id, self, members)
	if n < 0 {
		return actionWait, time.Time{}
	}
	if s.requestedHere {
		return actionDrive, now
	}
	at := s.undrivenSince.Add(time.Duration(n) * rankDelay)
	if s.justRequested {
		at = at.Add(requesterHeadStart)
	}
	return due(actionDrive, at, now)
}

func due(m loadAction, at, now time.Time) (loadAction, time.Time) {
	if now.Before(at) {
		return actionWait, at
	}
	return m, now
}

// rank is where self stands among those who can drive the load, -1 if it
// can't. Each worker has an order of its own, so that loads are spread.
func rank(id, self string, members []candidate) int {
	n, mine, can := 0, score(id, self), false
	for _, m := range members {
		switch {
		case !m.available || !m.provides:
		case m.instance == self:
			can = true
		case before(score(id, m.instance), m.instance, mine, self):
			n++
		}
	}
	if !can {
		return -1
	}
	return n
}

func before(a uint64, nameA string, b uint64, nameB string) bool {
	return cmp.Or(cmp.Compare(a, b), cmp.Compare(nameA, nameB)) < 0
}

func score(id, instance string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(instance))
	_, _ = h.Write([]byte{0})
	_, _ = h.Write([]byte(id))
	return h.Sum64()
}

// driverDeaths counts the drivers of the load of a worker that have died, one after the
// other and the last included: what they loaded may have killed them. Who gave the
// lease back, or closed, lived; who lost it and is still here, too. own is how many
// of the attempts are the asker's.
func driverDeaths(v *fsm.View, w *fsm.Worker, own uint64) int {
	if w.Attempt-own <= w.Loaded+1 {
		return 0 // nobody has driven it before; to look further takes long
	}
	dead := make(map[string]bool) // by instance: each dies once
	for _, g := range slices.Backward(v.History(fsm.HistoryQuery{Key: fsm.LoadKey(w.ID)})) {
		switch g.EndReason {
		case fsm.EndCrashed, fsm.EndRestarted:
			dead[g.Who.InstanceID] = true
		case fsm.EndExpired:
			if _, lives := v.Instance(g.Who.InstanceID); !lives {
				dead[g.Who.InstanceID] = true
			}
		case fsm.EndReleased, fsm.EndClosed, fsm.EndMoved, fsm.EndRevoked:
			return len(dead)
		}
	}
	return len(dead)
}

// giveUpInstance is who says that no instance has a runtime: the first member that
// takes work, else the first.
func giveUpInstance(members []candidate) string {
	if i := slices.IndexFunc(members, func(m candidate) bool { return m.available }); i >= 0 {
		return members[i].instance
	}
	if len(members) == 0 {
		return ""
	}
	return members[0].instance
}
