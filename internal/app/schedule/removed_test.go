package schedule_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/miwnode/miwnode/internal/app/schedule"
	"github.com/miwnode/miwnode/miwtest"
)

func TestRecordsOfRemovedEntriesExpire(t *testing.T) {
	miwtest.Run(t, func(t *testing.T, c *miwtest.Cluster) {
		must := func(err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		start := func(i int, now func() time.Time) (*Scheduler, *Table) {
			s := New(c.Node(i), Config{Now: now})
			table, err := s.NewTable(Definition{Name: "t", Func: taking(0)})
			must(err)
			must(table.Set(nil))
			c.Node(i).Go(s.Run)
			return s, table
		}
		var ahead atomic.Int64 // of a replica that has no entries, and so only deletes
		start(0, func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) })
		after := func(step time.Duration, want ...string) {
			t.Helper()
			ahead.Add(int64(step))
			time.Sleep(25 * time.Second)
			var got []string
			for st := range new(Describer).List(c.Node(1).View(), "") {
				got = append(got, st.Name)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("the records are %q, want %q", got, want)
			}
		}
		const day = 24 * time.Hour
		s, table := start(1, nil)
		must(s.Set([]Definition{{Name: "single", Expression: "@daily", Func: taking(0)}}))
		must(table.Set(map[string]string{"daily": "@daily", "kept": "@daily", "monthly": "@monthly"}))
		all := []string{"single", "t/daily", "t/kept", "t/monthly"}
		after(0, all...)
		must(s.Set(nil))
		must(table.Set(map[string]string{"kept": "@daily"}))
		after(0, all...)
		after(7*day, all...)
		after(day, "single", "t/kept", "t/monthly")

		// A replica that is cut off does not see that an entry has returned.
		c.Isolate(0)
		must(table.Set(map[string]string{"kept": "@daily", "monthly": "@monthly"}))
		after(31*day, "single", "t/kept", "t/monthly")
		before, _ := Describe(c.Node(1).View(), "t/monthly")
		c.Rejoin(0)
		after(0, "single", "t/kept", "t/monthly")
		if st, _ := Describe(c.Node(1).View(), "t/monthly"); st.Job != before.Job {
			t.Error("the record of a declared entry was replaced")
		}

		must(table.Set(nil))
		after(0, "single", "t/kept", "t/monthly")
		after(10*time.Minute, "single")
	})
}
