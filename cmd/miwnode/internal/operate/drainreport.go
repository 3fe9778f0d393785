package operate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

const (
	// runGrace is how long the report waits for the new owners to start their runs.
	runGrace = 3 * time.Second
	// historyPoll is how often the history is read meanwhile.
	historyPoll = 50 * time.Millisecond
)

// drainReport is the result of drain --wait, and its JSON output.
type drainReport struct {
	InstanceID   string         `json:"instance_id"`
	Took         wire.Duration  `json:"took"`
	Left         bool           `json:"left"`
	Died         bool           `json:"died"`
	ClientLeases uint64         `json:"client_leases"`
	Leases       []drainedLease `json:"leases"`
}

// drainedLease is a key that the instance gave up.
type drainedLease struct {
	Key  string             `json:"key"`
	Next *wire.HistoryEntry `json:"next,omitempty"` // nil if the key has no new owner
	lock bool               // it needs none
}

// reportDrain prints the new owner of each key and its downtime, taken from the history.
func reportDrain(ctx context.Context, a *cli.App, c *admin.Client, i wire.Instance, name string, d *drainProgress, took time.Duration, h *holdings) error {
	r := drainReport{InstanceID: i.InstanceID, Took: wire.Duration(took.Round(time.Microsecond)), Left: d.gone, Died: d.died, ClientLeases: h.clientLeases, Leases: []drainedLease{}}
	grace, cancel := context.WithTimeout(ctx, runGrace)
	defer cancel()
	for _, key := range slices.Sorted(maps.Keys(d.ended)) {
		for {
			next, err := grantAfter(ctx, a, c, key, d.ended[key])
			if err != nil {
				return err
			}
			if next == nil || next.DowntimeKind != fsm.DowntimeUnknown.String() || syncutil.Sleep(grace, historyPoll) != nil {
				r.Leases = append(r.Leases, drainedLease{key, next, !h.work[key]})
				break
			}
		}
	}
	if a.Output == "json" {
		return json.NewEncoder(a.Stdout).Encode(r)
	}
	return showDrain(a, name, r, h.clientLeaseNote())
}

func showDrain(a *cli.App, name string, r drainReport, stays string) error {
	if len(r.Leases) == 0 {
		return a.PrintLine("%s: drained, it held no leases%s.", name, stays)
	}
	t := cli.NewTable(a.Stdout, "KEY", "TO", "TOKEN", "LEASE GAP", "DOWNTIME")
	var moved []wire.HistoryEntry
	var locks int
	for _, l := range r.Leases {
		if l.Next == nil && l.lock {
			locks++
			continue
		}
		if l.Next == nil {
			t.Row(l.Key, "no waiter", "", "", "")
			continue
		}
		moved = append(moved, *l.Next)
		t.Row(l.Key, granteeName(l.Next), l.Next.Token, time.Duration(l.Next.Gap), describe.Downtime(*l.Next))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	end := "drained"
	if r.Died {
		end = "did not drain: it died or lost its session, and its leases ended"
	} else if r.Left {
		end = "drained and left"
	}
	if locks > 0 {
		stays = "; " + cli.Count(uint64(locks), "lock") + " ended" + stays
	}
	if lost := uint64(len(r.Leases) - locks - len(moved)); lost > 0 {
		verb := map[bool]string{true: "has", false: "have"}[lost == 1]
		stays = fmt.Sprintf("; WARNING: %s %s no owner now, so that work is not running (undrain the instance, or start another node to take it over)%s", cli.Count(lost, "lease"), verb, stays)
	}
	if len(moved) > 0 {
		gap := slices.MaxFunc(moved, func(a, b wire.HistoryEntry) int { return cmp.Compare(a.Gap, b.Gap) }).Gap
		stays = fmt.Sprintf(", longest gap between leases %s, longest downtime %s%s", cli.ShortDuration(time.Duration(gap)), describe.LongestDowntime(moved), stays)
	}
	return a.PrintLine("%s: %s in %s; %d of %d leases moved%s.", name, end, cli.ShortDuration(time.Duration(r.Took)), len(moved), len(r.Leases)-locks, stays)
}

// granteeName returns the display name of a grant's holder: the name of an HTTP session,
// or else the node ID.
func granteeName(e *wire.HistoryEntry) string {
	if strings.HasPrefix(e.InstanceID, "http:") || e.InstanceID == "" {
		return cmp.Or(e.Name, e.InstanceID)
	}
	return e.NodeID
}

// grantAfter returns the first grant of key at or after revision, or nil if there is none.
func grantAfter(ctx context.Context, a *cli.App, c *admin.Client, key string, revision uint64) (*wire.HistoryEntry, error) {
	var history wire.History
	q := url.Values{"key": {key}, "since": {strconv.FormatUint(revision-1, 10)}}
	if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/history", Query: q}, &history); err != nil {
		return nil, err
	}
	for _, e := range history.Entries {
		if e.GrantedRevision >= revision {
			return &e, nil
		}
	}
	return nil, nil
}
