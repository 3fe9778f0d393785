package deploy

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// history maps each replica of the README's program to its output, with MIW_LOG_FORMAT=json
// and MIW_LOG_LEVEL=debug. All replicas have the same clock.
type history map[string]string

type record struct {
	Time            time.Time
	Level, Msg, Key string
	Token           uint64
	source, line    string
}

// filter returns the log records that keep accepts, in time order.
func (h history) filter(keep func(record) bool) (all []record) {
	for source, log := range h {
		for line := range strings.Lines(log) {
			r := record{source: source, line: strings.TrimSpace(line)}
			if json.Unmarshal([]byte(line), &r) == nil && keep(r) {
				all = append(all, r)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b record) int { return a.Time.Compare(b.Time) })
	return all
}

// records returns the records with the given messages, without the planner's.
func (h history) records(messages ...string) []record {
	return h.filter(func(r record) bool { return slices.Contains(messages, r.Msg) && !strings.HasPrefix(r.Key, "miw/") })
}

// mails returns the token of each run of the singleton, sorted.
func (h history) mails() []int64 { return h.printed("sending mail with fencing token") }

// reports returns the due time of each run of the schedule, sorted.
func (h history) reports() []int64 { return h.printed("writing the report for") }

func (h history) repeatedReports() int {
	due := h.reports()
	return len(due) - len(slices.Compact(due))
}

func (h history) printed(text string) (numbers []int64) {
	for _, log := range h {
		for _, rest := range strings.Split(log, text)[1:] {
			var n int64
			if _, err := fmt.Sscan(rest, &n); err == nil {
				numbers = append(numbers, n)
			}
		}
	}
	slices.Sort(numbers)
	return numbers
}

// checkExclusive checks that tokens only grow, and that no holder acted after its successor.
func (h history) checkExclusive(t *testing.T) {
	t.Helper()
	if found := h.overlaps(); len(found) > 0 {
		t.Errorf("%d records are out of order; the first %s", len(found), found[0])
	}
}

func (h history) overlaps() (found []string) {
	for _, records := range [][]record{h.records("lease acquired", "run started", "working", "run returned"), h.records("scheduled run started")} {
		for i := 1; i < len(records); i++ {
			before, r := records[i-1], records[i]
			if r.Token < before.Token || r.Token == before.Token && r.source != before.source {
				found = append(found, fmt.Sprintf("overlap:\n%s: %s\n%s: %s", before.source, before.line, r.source, r.line))
			}
		}
	}
	return found
}

func TestHistoryFindsOverlaps(t *testing.T) {
	line := func(second int, message string, token int) string {
		return fmt.Sprintf(`{"time":"2026-01-01T00:00:%02dZ","msg":%q,"token":%d}`+"\n", second, message, token)
	}
	first := line(1, "run started", 5) + line(1, "scheduled run started", 7) + line(3, "run returned", 5)
	for second, want := range map[string]int{
		line(4, "run started", 6):           0,
		line(2, "run started", 6):           1,
		line(4, "run started", 5):           1,
		line(4, "lease acquired", 4):        1,
		line(4, "scheduled run started", 6): 1,
	} {
		if got := (history{"a": first, "b": second}).overlaps(); len(got) != want {
			t.Errorf("with %s: got %q, want %d overlaps", second, got, want)
		}
	}
}
