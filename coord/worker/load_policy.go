package worker

import (
	"cmp"
	"hash/fnv"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// Each instance decides for itself whether and when to drive a load, from its replica and its
// own observations. The load lease resolves any disagreement. Nothing in this file reads a
// clock.

// Delays in choosing the driver of a load.
const (
	// requesterHeadStart is how long other instances wait for the one that received the create
	// or reload request.
	requesterHeadStart = 100 * time.Millisecond
	// rankDelay is how much longer each instance waits than the one ranked before it.
	rankDelay = 500 * time.Millisecond
	// missingRuntimeTimeout is how long a load waits for an instance that has its runtime.
	missingRuntimeTimeout = 30 * time.Second
)

// A load fails after maxDriverDeaths consecutive driver deaths, and is suspected of causing
// them after suspectAfter. The limit is higher than defaultLoadTries because a power failure
// also kills drivers.
const (
	maxDriverDeaths = 5
	suspectAfter    = 3
)

// candidate is a group member that might drive a load.
type candidate struct {
	member    *fsm.Member // nil in the candidates passed to decide
	instance  string
	available bool // neither draining nor cordoned
	provides  bool // has the runtime
}

// candidatesFor returns the members with provides set for need, and reports whether none of
// them provides it.
func candidatesFor(members []candidate, need string) (all []candidate, unprovided bool) {
	unprovided = true
	all = make([]candidate, len(members))
	for i, m := range members {
		all[i] = candidate{instance: m.instance, available: m.available, provides: m.member.Provides(need)}
		unprovided = unprovided && !all[i].provides
	}
	return all, unprovided
}

// loadStatus is what an instance has observed about a loading worker.
type loadStatus struct {
	driven          bool      // some instance holds the load lease
	requestedHere   bool      // this instance received the create or reload request
	justRequested   bool      // some instance has just received that request
	undrivenSince   time.Time // since when the load has had no driver
	unprovidedSince time.Time // since when no member provides the runtime; zero if one does
}

// loadAction is what an instance does about a loading worker.
type loadAction uint8

const (
	actionWait   loadAction = iota // wait for a state change or until a given time
	actionDrive                    // drive the load
	actionGiveUp                   // fail the load, because no instance has the runtime
)

// decide returns the action that instance self takes for the loading worker id. With
// actionWait it also returns when to decide again; a zero time means at the next state change.
// members are in join order.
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

// rank returns the position of self among the members that can drive the load, or -1 if self
// cannot. The order differs for each worker, which spreads the loads.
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

// driverDeaths counts the most recent consecutive drivers of a worker's load that died,
// possibly because of the code they loaded. A driver survived if it released the lease or
// closed its session, or if its lease expired but the instance is still present. own is the
// number of the worker's attempts that belong to the caller.
func driverDeaths(v *fsm.View, w *fsm.Worker, own uint64) int {
	if w.Attempt-own <= w.Loaded+1 {
		return 0 // no earlier attempt, so skip the slow history query
	}
	dead := make(map[string]bool) // by instance, so that each counts once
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

// giveUpInstance returns the instance that fails loads whose runtime no member provides: the
// first available member, or else the first member.
func giveUpInstance(members []candidate) string {
	if i := slices.IndexFunc(members, func(m candidate) bool { return m.available }); i >= 0 {
		return members[i].instance
	}
	if len(members) == 0 {
		return ""
	}
	return members[0].instance
}
