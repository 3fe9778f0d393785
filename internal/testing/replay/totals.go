package replay

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
)

// Totals counts events by name over many seeds. The zero value is ready for concurrent use.
type Totals struct {
	mu     sync.Mutex
	counts map[string]int
}

// Add adds n to one total.
func (t *Totals) Add(name string, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[name] += n
}

// AddAll adds each count to the total of its name.
func (t *Totals) AddAll(counts map[string]int) {
	for name, n := range counts {
		t.Add(name, n)
	}
}

// Counts returns a copy of the totals.
func (t *Totals) Counts() map[string]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.counts)
}

// String lists the totals, each on a new line.
func (t *Totals) String() string {
	var b strings.Builder
	counts := t.Counts()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&b, "\n%9d %s", counts[name], name)
	}
	return b.String()
}
