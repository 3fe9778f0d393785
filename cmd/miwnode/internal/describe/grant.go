package describe

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// GrantEndings returns a grantEnding that also knows why the grant of a worker ended. The history
// says "unwanted" whether the worker failed, stopped or was deleted.
func GrantEndings(ctx context.Context, a *cli.App, c *admin.Client) func(wire.HistoryEntry) (ended, by, reason string) {
	var recent wire.RecentEvents
	var failed wire.Workers
	load := sync.OnceFunc(func() { // after an error, the cause is unknown
		q := url.Values{"type": {"worker.failed,worker.stopped,worker.deleted"}, "limit": {"1000"}}
		_, _ = a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/events/recent", Query: q}, &recent)
		_, _ = a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/workers", Query: url.Values{"state": {"failed"}}}, &failed)
	})
	return func(e wire.HistoryEntry) (ended, by, reason string) {
		if ended, by, reason = grantEnding(e); ended != "unwanted" || !strings.HasPrefix(e.Key, fsm.WorkerKey("")) {
			return ended, by, reason
		}
		load()
		return workerEnding(e, recent.Events, failed.Workers)
	}
}

// workerEnding finds the end of a grant among the events that ended the work of a worker. The
// cluster drops old events, but a failed worker that has not changed since still has its failure.
func workerEnding(e wire.HistoryEntry, events []wire.Event, failed []wire.Worker) (ended, by, reason string) {
	for _, v := range slices.Backward(events) {
		if v.Key == e.Key && v.Revision <= e.EndedRevision {
			return strings.TrimPrefix(v.Type, "worker."), v.By, cmp.Or(v.Error, &wire.WorkerError{}).Message
		}
	}
	for _, w := range failed {
		if lookup.WorkerKey(w) == e.Key && w.Error != nil && !w.ChangedAt.After(e.EndedAt) {
			return "failed", "", w.Error.Message
		}
	}
	return "ended", "", "the worker stopped, failed or was deleted"
}

// grantEnding returns how a grant ended, who requested that, and why.
func grantEnding(e wire.HistoryEntry) (ended, by, reason string) {
	switch {
	case e.EndedAt.IsZero():
		return "still held", e.By, e.Reason
	case e.EndReason == "slept": // not an end, but a note of how long the holder's host was suspended
		return e.Reason, e.By, ""
	case e.EndReason == "moved" && e.By == fsm.ByPause: // paused, not moved
		return "paused", "", e.Reason
	case e.EndReason == "moved" && e.By == fsm.ByGroup && e.Reason == "unwanted": // no longer wanted, not moved
		return "unwanted", "", ""
	}
	return e.EndReason, e.By, e.Reason
}

// Downtime returns how long the work was not running before the grant, or "" if no earlier
// grant is known.
func Downtime(e wire.HistoryEntry) string {
	switch {
	case e.FormerToken == 0:
		return ""
	case e.DowntimeKind == fsm.DowntimeIdle.String():
		return "idle"
	case e.Downtime == nil:
		return "unknown"
	case e.DowntimeKind == fsm.DowntimeAtMost.String():
		return "<=" + roundUp(time.Duration(*e.Downtime)).String()
	case e.DowntimeKind == fsm.DowntimeAtLeast.String():
		return ">=" + cli.ShortDuration(time.Duration(*e.Downtime))
	}
	return cli.ShortDuration(time.Duration(*e.Downtime))
}

// roundUp shortens an upper bound for display, without making it smaller.
func roundUp(d time.Duration) time.Duration {
	unit := 100 * time.Millisecond
	if d >= time.Minute {
		unit = time.Second
	}
	return (d + unit - 1).Truncate(unit)
}

// LongestDowntime describes the longest downtime before any of the grants.
func LongestDowntime(grants []wire.HistoryEntry) string {
	grants = slices.DeleteFunc(slices.Clone(grants), func(e wire.HistoryEntry) bool { return e.DowntimeKind == fsm.DowntimeIdle.String() })
	if len(grants) == 0 {
		return "0s"
	}
	has := func(kind fsm.DowntimeKind) bool {
		return slices.ContainsFunc(grants, func(e wire.HistoryEntry) bool { return e.DowntimeKind == kind.String() })
	}
	if slices.ContainsFunc(grants, func(e wire.HistoryEntry) bool { return e.Downtime == nil }) || has(fsm.DowntimeAtLeast) && has(fsm.DowntimeAtMost) {
		return "unknown"
	}
	longest := slices.MaxFunc(grants, func(a, b wire.HistoryEntry) int { return cmp.Compare(*a.Downtime, *b.Downtime) })
	if has(fsm.DowntimeAtLeast) {
		longest.DowntimeKind = fsm.DowntimeAtLeast.String()
	}
	return Downtime(longest)
}
