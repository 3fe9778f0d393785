package voters

import (
	"maps"
	"sync"
	"time"
)

// Absences records since when each member has been absent. Every node keeps this record and
// passes it to nodes that start, so that the ReapAfter period survives leader changes and
// deploys.
type Absences struct {
	mu    sync.Mutex
	since map[string]time.Time // by node ID
}

// Of returns how long a member has been absent.
func (a *Absences) Of(id string, now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if since, ok := a.since[id]; ok {
		return now.Sub(since)
	}
	return 0
}

// Set replaces the set of absent members. Members that were already absent keep their start
// time.
func (a *Absences) Set(ids []string, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	since := make(map[string]time.Time, len(ids))
	for _, id := range ids {
		since[id] = now
		if before, ok := a.since[id]; ok {
			since[id] = before
		}
	}
	a.since = since
}

// Report returns how long each absent member has been absent, in milliseconds by node ID.
func (a *Absences) Report(now time.Time) map[string]int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	millis := make(map[string]int64, len(a.since))
	for id, since := range a.since {
		millis[id] = now.Sub(since).Milliseconds()
	}
	return millis
}

// Merge merges a peer's Report, keeping the longer absence of each member.
func (a *Absences) Merge(millis map[string]int64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	since := make(map[string]time.Time, len(millis))
	maps.Copy(since, a.since)
	for id, ms := range millis {
		at := now.Add(-time.Duration(ms) * time.Millisecond)
		if before, ok := since[id]; !ok || at.Before(before) {
			since[id] = at
		}
	}
	a.since = since
}
