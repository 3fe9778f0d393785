package fsm_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"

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

// The end of a session is one entry, and no other is applied meanwhile. Most of its cost is memory.
func TestExpire_MemoryPerLease(t *testing.T) {
	const leases = 5000
	m, index := filledMachine(t, 3*leases)
	data := encode(t, &fsm.Proposal{Commands: []*fsm.Command{fsm.NewCommand(&fsm.ExpireSession{SessionId: sessionName(0), Term: 1})}})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	m.Apply(&raft.Log{Index: index + 1, Term: 1, Data: data})
	runtime.ReadMemStats(&after)
	if got := m.View().LeaseCount(); got != 2*leases {
		t.Fatalf("%d leases are left, want %d", got, 2*leases)
	}
	if got := (after.TotalAlloc - before.TotalAlloc) / leases; got > 620 {
		t.Errorf("allocated %d bytes for each lease", got)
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
