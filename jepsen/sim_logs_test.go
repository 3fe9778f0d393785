package jepsen_test

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

// Checks that look inside the nodes, and so exist in the simulation only.
const (
	checkStored   = "log-matching"     // same index and term, same entry
	checkApplied  = "applied-entries"  // same applied index, same entry
	checkDiverged = "divergence-alarm" // no node reports that its replica differs
)

// entryID identifies the content of a log entry. The time at which its leader
// appended it tells apart the no-op entries of two leaders.
type entryID struct {
	Term       uint64
	Type       raft.LogType
	AppendedAt int64
	Checksum   uint32
}

// logSlot is a position at which a check allows only one entry.
type logSlot struct {
	check       string
	index, term uint64
}

type seenEntry struct {
	proc string
	id   entryID
}

// logChecker compares the entries that all processes of a cluster store and apply.
type logChecker struct {
	mu      sync.Mutex
	first   map[logSlot]seenEntry // guarded by mu
	checked map[string]int        // guarded by mu; by check
	faults  map[string][]string   // guarded by mu; by check
}

func newLogChecker() *logChecker {
	return &logChecker{first: map[logSlot]seenEntry{}, checked: map[string]int{}, faults: map[string][]string{}}
}

func (c *logChecker) stored(proc string, entries ...*raft.Log) {
	for _, e := range entries {
		c.compare(logSlot{checkStored, e.Index, e.Term}, proc, e)
	}
}

func (c *logChecker) applied(proc string, e *raft.Log) {
	c.compare(logSlot{check: checkApplied, index: e.Index}, proc, e)
}

func (c *logChecker) compare(at logSlot, proc string, e *raft.Log) {
	id := entryID{e.Term, e.Type, e.AppendedAt.UnixNano(), crc32.Update(crc32.ChecksumIEEE(e.Data), crc32.IEEETable, e.Extensions)}
	c.mu.Lock()
	defer c.mu.Unlock()
	first, ok := c.first[at]
	if !ok {
		c.first[at] = seenEntry{proc, id}
		return
	}
	c.checked[at.check]++
	if first.id != id {
		c.faults[at.check] = append(c.faults[at.check], fmt.Sprintf("index %d: %s has %+v, %s has %+v", at.index, first.proc, first.id, proc, id))
	}
}

func (c *logChecker) diverged(proc string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults[checkDiverged] = append(c.faults[checkDiverged], fmt.Sprintf("%s: %v", proc, err))
}

// alarmed reports whether divergence-alarm has failed. A diverged node refuses to start.
func (c *logChecker) alarmed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.faults[checkDiverged]) > 0
}

// verdicts also fails a check that compared nothing: every cluster replicates
// entries, so its hook was not called.
func (c *logChecker) verdicts() (all []harness.Verdict) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checked[checkDiverged] = c.checked[checkApplied]
	for _, check := range []string{checkStored, checkApplied, checkDiverged} {
		faults := c.faults[check]
		if c.checked[check] == 0 {
			faults = append(faults, "no entries were compared")
		}
		all = append(all, harness.NewVerdict(check, c.checked[check], faults))
	}
	return all
}

func TestLogChecker(t *testing.T) {
	entry := func(term uint64, data string, at int64) *raft.Log {
		return &raft.Log{Index: 7, Term: term, Data: []byte(data), AppendedAt: time.Unix(at, 0)}
	}
	for _, tc := range []struct {
		name string
		do   func(*logChecker)
		want []string
	}{
		{"stored in another term", func(c *logChecker) { c.stored("n3", entry(1, "b", 0)) }, nil},
		{"other data", func(c *logChecker) { c.stored("n3", entry(2, "b", 0)) }, []string{checkStored}},
		{"same data from another leader", func(c *logChecker) { c.stored("n3", entry(2, "a", 1)) }, []string{checkStored}},
		{"applied in another term", func(c *logChecker) { c.applied("n3", entry(1, "a", 0)) }, []string{checkApplied}},
		{"alarm", func(c *logChecker) { c.diverged("n3", errors.New("differs")) }, []string{checkDiverged}},
		{"nothing compared", func(c *logChecker) { clear(c.checked) }, []string{checkStored, checkApplied, checkDiverged}},
	} {
		c := newLogChecker()
		for _, proc := range []string{"n1", "n2"} {
			c.stored(proc, entry(2, "a", 0))
			c.applied(proc, entry(2, "a", 0))
		}
		tc.do(c)
		if got := harness.FailedChecks(c.verdicts()); !slices.Equal(got, tc.want) {
			t.Errorf("%s: failed checks %v, want %v", tc.name, got, tc.want)
		}
	}
}
