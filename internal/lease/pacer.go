package lease

import (
	"maps"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

const (
	// routineDelay is how long a request waits for more keep-alives while it has only routine ones.
	routineDelay = 20 * time.Millisecond
	// minPacedSessions is the number of sessions from which two are likely to share that wait.
	minPacedSessions = 100
	// Clients renew a session of at least minPacedTTL every 2s. A keep-alive is on schedule if it
	// follows the previous one after minRoutineGap to maxRoutineGap.
	minPacedTTL                  = 10 * time.Second
	minRoutineGap, maxRoutineGap = 1500 * time.Millisecond, 2200 * time.Millisecond
)

// pacer recognizes the routine keep-alives of a node with many clients.
type pacer struct {
	mu      sync.Mutex
	last    map[string]arrival // by session
	pruneAt time.Duration
}

// arrival is the time of a keep-alive, and the ChangedRevision of its session then.
type arrival struct {
	at      time.Duration
	changed uint64
}

// routine records a keep-alive, and reports whether it is on schedule and has no change to deliver.
func (p *pacer) routine(s *fsm.Session, now time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now >= p.pruneAt {
		p.pruneAt = now + maxRoutineGap
		maps.DeleteFunc(p.last, func(_ string, a arrival) bool { return now-a.at > maxRoutineGap })
	}
	last, known := p.last[s.ID]
	p.last[s.ID] = arrival{now, s.ChangedRevision}
	onSchedule := known && now-last.at >= minRoutineGap && now-last.at <= maxRoutineGap
	unchanged := last.changed == s.ChangedRevision
	paced := s.TTL >= minPacedTTL && len(p.last) >= minPacedSessions
	return onSchedule && unchanged && paced
}
