package voters

import (
	"maps"
	"sync"
	"time"
)

// Absences records since when members have been absent. Every node keeps them and
// passes them to those that start, so that ReapAfter outlasts leaders and deploys.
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

// Set replaces the absent members. Those that were absent before keep their time.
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

func (a *Absences) Report(now time.Time) map[string]int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	millis := make(map[string]int64, len(a.since))
	for id, since := range a.since {
		millis[id] = now.Sub(since).Milliseconds()
	}
	return millis
}

// Merge takes in a peer's report.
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
