package fsm_test

import (
	"fmt"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// A page of the history has the newest grants, and needs no memory for the others.
func TestHistory_ManyOpenGrants(t *testing.T) {
	const leases, limit = 5000, 10
	m, _ := filledMachine(t, leases)
	for _, newest := range []uint64{leases, 1234} {
		q := fsm.HistoryQuery{Limit: limit, Before: token(newest + 1)}
		var page []*fsm.LedgerEntry
		if allocs := testing.AllocsPerRun(1, func() { page = m.View().History(q) }); allocs > 20*limit {
			t.Errorf("%v allocations for %d entries", allocs, limit)
		}
		if len(page) != limit {
			t.Fatalf("got %d entries, want %d", len(page), limit)
		}
		for i, e := range page {
			if want := token(newest - limit + 1 + uint64(i)); e.Token != want {
				t.Errorf("entry %d has token %d, want %d", i, e.Token, want)
			}
		}
	}
}

func BenchmarkHistory(b *testing.B) {
	for _, size := range benchSizes {
		b.Run(fmt.Sprintf("leases=%d", size), func(b *testing.B) {
			m, _ := filledMachine(b, size)
			b.ReportAllocs()
			for b.Loop() {
				m.View().History(fsm.HistoryQuery{})
			}
		})
	}
}
