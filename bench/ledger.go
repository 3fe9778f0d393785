//go:build linux

package main

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// ledger records which client runs which workload. It is safe for concurrent use.
type ledger struct {
	mu      sync.Mutex
	running map[string]int       // the client, by workload
	stopped map[string]time.Time // when each workload last stopped, since reset
	gaps    []time.Duration      // from a stop until the next start, since reset
	overlap error
}

func newLedger() *ledger {
	return &ledger{running: map[string]int{}, stopped: map[string]time.Time{}}
}

// begin records that a client runs a workload until end is called.
func (l *ledger) begin(client int, workload string) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if other, ok := l.running[workload]; ok {
		l.overlap = fmt.Errorf("clients %d and %d ran %s at once", other, client, workload)
	}
	if at, ok := l.stopped[workload]; ok {
		l.gaps = append(l.gaps, time.Since(at))
	}
	l.running[workload] = client
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.running, workload)
		l.stopped[workload] = time.Now()
	}
}

// reset forgets the stops and gaps so far.
func (l *ledger) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.stopped)
	l.gaps = nil
}

// tally is the state of a ledger.
type tally struct {
	running, stopped int // numbers of workloads
	gaps             []time.Duration
	overlap          error
}

func (l *ledger) tally() tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	return tally{len(l.running), len(l.stopped), l.gaps, l.overlap}
}

// balanced reports whether all workloads run, and the loads of the clients differ by at most one.
func (l *ledger) balanced(clients, workloads int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.running) < workloads {
		return false
	}
	byClient := map[int]int{}
	for _, client := range l.running {
		byClient[client]++
	}
	loads := slices.Collect(maps.Values(byClient))
	return len(loads) == min(clients, workloads) && slices.Max(loads)-slices.Min(loads) <= 1
}
