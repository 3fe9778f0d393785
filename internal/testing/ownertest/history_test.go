package ownertest

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/delay"
)

type grant struct {
	Key   string
	Token uint64
}

// run is one call of the application's work.
type run struct {
	grant
	Owner       string
	Start, Stop time.Time
}

func (r *run) String() string {
	return fmt.Sprintf("the run of %s with token %d on %s since %s", r.Key, r.Token, r.Owner, delay.Timestamp(r.Start))
}

// history checks runs against each other and against the ends of their grants, as they happen.
type history struct {
	mu     sync.Mutex
	runs   []*run
	open   map[string][]*run // has every key that has run
	ended  map[grant]string  // when and why
	faults []string
}

func newHistory() *history { return &history{open: map[string][]*run{}, ended: map[grant]string{}} }

// start records a run, which lasts until stop is called.
func (h *history) start(owner string, g grant) (stop func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := &run{grant: g, Owner: owner, Start: time.Now()}
	if end, ok := h.ended[g]; ok {
		h.faults = append(h.faults, fmt.Sprintf("late start: the grant %s, before %v", end, r))
	}
	for _, other := range h.open[g.Key] {
		h.faults = append(h.faults, fmt.Sprintf("two owners: %v overlaps %v", r, other))
	}
	h.runs, h.open[g.Key] = append(h.runs, r), append(h.open[g.Key], r)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		r.Stop = time.Now()
		h.open[g.Key] = slices.DeleteFunc(h.open[g.Key], func(other *run) bool { return other == r })
	}
}

// end records that a replica has applied the end of a grant. No reason is exempt, because the work
// always returns within its stop budget.
func (h *history) end(g grant, reason fsm.EndReason) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, ok := h.ended[g]; ok {
		return
	}
	h.ended[g] = fmt.Sprintf("ended at %s (%v)", delay.Timestamp(time.Now()), reason)
	for _, r := range h.open[g.Key] {
		if r.grant == g {
			h.faults = append(h.faults, fmt.Sprintf("early end: the grant %s, during %v", h.ended[g], r))
		}
	}
}

func TestHistory(t *testing.T) {
	first, second := grant{"k", 1}, grant{"k", 2}
	for want, record := range map[string]func(*history){
		"[]":           func(h *history) { h.start("a", first)(); h.start("b", second); h.end(first, fsm.EndMoved) },
		"[two owners]": func(h *history) { h.start("a", first); h.start("b", second) },
		"[early end:]": func(h *history) { h.start("a", first); h.end(first, fsm.EndClosed) },
		"[late start]": func(h *history) { h.end(first, fsm.EndReleased); h.start("a", first) },
	} {
		h := newHistory()
		record(h)
		if fmt.Sprintf("%.10s", h.faults) != want {
			t.Errorf("got %q, want %s", h.faults, want)
		}
	}
}
