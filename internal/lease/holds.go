package lease

import (
	"maps"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// The leader records what is left of a minimum hold 50 times during the hold, within these
// bounds. A node that restarts loses at most one interval of its count.
const (
	holdRecords     = 50
	minHoldInterval = 5 * time.Second
	maxHoldInterval = time.Minute
)

// holdEnds has, by key, the boot instant by which each running minimum hold has certainly passed.
//
// Every node keeps one, so an election does not restart a hold. A node applies a grant or a
// RecordHold after it took effect, so counting from then can only make the hold longer. No
// timestamp of another node is used.
type holdEnds map[string]holdEnd

type holdEnd struct {
	token uint64
	at    time.Duration
}

// observe notes what is left of the lease's hold at now, and returns the earliest known end.
func (h holdEnds) observe(lease *fsm.Lease, now time.Duration) time.Duration {
	end := holdEnd{lease.Token, now + lease.HoldLeft()}
	if known := h[lease.Key]; known.token == end.token {
		end.at = min(end.at, known.at)
	}
	h[lease.Key] = end
	return end.at
}

// runningHold returns the lease of key if it has a minimum hold that has not passed.
func runningHold(view *fsm.View, key string) (*fsm.Lease, bool) {
	lease, ok := view.Lease(key)
	return lease, ok && lease.HoldLeft() > 0
}

// trackHolds follows the holds of keys, on the leader and on followers. l.mu must be held.
func (l *lessor) trackHolds(keys ...string) {
	view, now := l.machine.View(), l.clock.Boot()
	for _, key := range keys {
		if lease, ok := runningHold(view, key); ok {
			l.addHold(lease, now)
		} else {
			delete(l.holds, key)
		}
	}
	if len(l.holds) > 2*view.LeaseCount() { // a snapshot skipped the entries that ended them
		maps.DeleteFunc(l.holds, func(key string, _ holdEnd) bool {
			_, ok := runningHold(view, key)
			return !ok
		})
	}
}

// addHold notes a running hold. On the leader it also starts a timer for the end of the hold, or
// for when its record is one interval old. l.mu must be held.
func (l *lessor) addHold(lease *fsm.Lease, now time.Duration) {
	end := l.holds.observe(lease, now)
	if l.term == 0 {
		return
	}
	interval := min(max(lease.MinHold/holdRecords, minHoldInterval), maxHoldInterval)
	due := min(end, end-lease.HoldLeft()+interval)
	l.addTimer(timerName{holdTimer, lease.Key, lease.Token}, now, due-now)
}

// holdCommand is expiryCommand for a minimum hold. l.mu must be held.
func (l *lessor) holdCommand(view *fsm.View, d *deadline, term uint64) fsm.Op {
	lease, ok := runningHold(view, d.name)
	if !ok || lease.Token != d.number {
		return nil
	}
	now := l.clock.Boot()
	left := max(0, l.holds.observe(lease, now)-now)
	return &fsm.RecordHold{Key: d.name, Token: d.number, LeftMs: (left + time.Millisecond - 1).Milliseconds(), Term: term}
}
