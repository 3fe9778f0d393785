package schedule

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
)

// After each random edit, a Scheduler has the definitions of one that got them all at once, and has
// woken exactly the holders of those that changed.
func TestEdits_MatchANewScheduler(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	work := func(context.Context, Run) error { return nil }
	entries, singles := map[string]string{}, map[string]Definition{}
	start := func() *Table {
		table, err := New(nil, Config{}).NewTable(Definition{Name: "t", Func: work})
		if err != nil {
			t.Fatal(err)
		}
		return table
	}
	set := func(table *Table) map[string]string {
		if a, b := table.Set(entries), table.s.Set(slices.Collect(maps.Values(singles))); a != nil || b != nil {
			t.Fatal(a, b)
		}
		all := map[string]string{}
		for name, c := range table.s.definitions() {
			all[name] = fmt.Sprint(c.expr.text, c.expr.zone, c.Missed, c.Window, c.Jitter, c.RetryLost)
		}
		return all
	}
	edited := start()
	var before map[string]string
	for step := range 2000 {
		holders := map[string]<-chan struct{}{}
		for i := range 5 {
			for _, name := range []string{fmt.Sprint(i), fmt.Sprint("t/", i)} {
				holders[name] = edited.s.replanned(name)
			}
		}
		for range rng.IntN(4) {
			key, expression := fmt.Sprint(rng.IntN(5)), fmt.Sprintf("@every %dh", 1+rng.IntN(2))
			switch rng.IntN(6) {
			case 0:
				delete(entries, key)
			case 1:
				delete(singles, key)
			case 2:
				entries[key] = expression
			default:
				d := Definition{
					Name: key, Expression: expression, Zone: []string{"", "Asia/Tokyo"}[rng.IntN(2)], Func: work,
					Missed: Missed(rng.IntN(3)), Jitter: time.Duration(rng.IntN(2)), RetryLost: rng.IntN(2),
				}
				if d.Missed == RunAll {
					d.Window = time.Hour << rng.IntN(2)
				}
				singles[key] = d
			}
		}
		got, want := set(edited), set(start())
		if names := edited.s.defs.Load().names; !maps.Equal(got, want) || !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
			t.Fatalf("step %d: got %v with the names %q, want %v", step, got, names, want)
		}
		for name, replan := range holders {
			if woken := syncutil.IsClosed(replan); before[name]+want[name] != "" && woken != (before[name] != want[name]) {
				t.Fatalf("step %d: %s went from %q to %q, and woken is %v", step, name, before[name], want[name], woken)
			}
		}
		before = want
	}
}

// declaredSince keeps each time with its name while records and declarations come and go.
func TestDeclaredSince_RandomChanges(t *testing.T) {
	w := coordtest.New(coordtest.Timing{})
	defer w.Close()
	must := func(op fsm.Op) {
		if res, err := w.Propose(op); err != nil || fsm.ResultErr(res) != nil {
			t.Fatal(err, res)
		}
	}
	session, err := w.Join("a").Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		must(&fsm.RecordJob{Key: fmt.Sprint("schedules/", 100+rng.IntN(100))})
		var specs []fsm.Spec
		var before, want []declaration
		since := map[string]int64{}
		for i := range 100 {
			name := fmt.Sprint(100 + i)
			if rng.IntN(4) > 0 {
				specs = append(specs, fsm.Spec{Key: name})
			}
			if since[name] = []int64{0, never, int64(1 + i)}[rng.IntN(3)]; since[name] != 0 {
				before = append(before, declaration{name, since[name]})
			}
		}
		hash, parts, _ := fsm.NewCatalog(specs)
		must(parts[0])
		must(&fsm.JoinGroup{Group: fsm.SchedulesGroup, SessionId: session, CatalogHash: hash, Settings: &fsm.GroupSettings{}})
		v := w.View()
		g, _ := v.Group(fsm.SchedulesGroup)
		for job := range v.Jobs("", "") {
			d := declaration{nameOf(job), since[nameOf(job)]}
			switch spec, declared := g.Wanted(d.name); {
			case !declared:
				d.since = never
			case d.since == never:
				d.since = g.UpdatedAt
			case d.since == 0:
				d.since = firstJoin(g, spec)
			}
			want = append(want, d)
		}
		if got := declaredSince(v, g, before); !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
}
