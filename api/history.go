package api

import (
	"net/http"
	"strconv"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

// history lists grants, oldest first within a page. Pages go back in time: a page has only
// tokens below ?after=.
func (c *call) history() (any, int, error) {
	since, err := c.uint("since")
	if err != nil {
		return nil, 0, err
	}
	query := fsm.HistoryQuery{Key: c.query["key"], Since: since, Limit: c.limit}
	switch locks, given := c.query["locks"]; {
	case locks == "false":
		query.OmitLocks, query.Now = true, time.Now().UnixNano()
	case given && locks != "true":
		return nil, 0, invalid("locks is %q: it must be true or false", locks)
	}
	if _, given := c.query["after"]; given {
		after, err := c.uint("after")
		if err != nil {
			return nil, 0, err
		}
		query.Before = max(after, 1) // 0 would select all; no token is below 1
	}
	view, age, err := c.read()
	if err != nil {
		return nil, 0, err
	}
	entries, more := historyPage(view, query)
	resp := wire.History{Revision: view.Revision(), Age: age, Entries: make([]wire.HistoryEntry, 0, len(entries))}
	if more {
		resp.Next = strconv.FormatUint(entries[0].Token, 10)
	}
	for _, e := range entries {
		resp.Entries = append(resp.Entries, historyEntryOf(e))
	}
	return resp, http.StatusOK, nil
}

// historyPage returns the newest q.Limit entries, and whether there are older ones. A grant and
// its annotations share a token, so the page exceeds the limit rather than separate them.
func historyPage(view *fsm.View, q fsm.HistoryQuery) (page []*fsm.LedgerEntry, more bool) {
	limit := q.Limit
	for extra := 1; ; extra *= 8 {
		q.Limit = limit + extra
		entries := view.History(q)
		first := max(len(entries)-limit, 0)
		for first > 0 && entries[first-1].Token == entries[first].Token {
			first--
		}
		if first > 0 || len(entries) < q.Limit {
			return entries[first:], first > 0
		}
	}
}

func historyEntryOf(e *fsm.LedgerEntry) wire.HistoryEntry {
	entry := wire.HistoryEntry{
		Key: e.Key, Token: e.Token, InstanceID: e.Who.InstanceID, NodeID: e.Who.NodeID, Name: e.Who.Name,
		GrantedAt: timestamp(e.GrantedAt), GrantedRevision: e.GrantedRevision,
		EndedAt: timestamp(e.EndedAt), EndedRevision: e.EndedRevision, EndReason: e.EndReason.String(),
		Gap: wire.Duration(e.Gap.Round(time.Microsecond)), FormerToken: e.Former, DowntimeKind: e.DowntimeKind.String(),
	}
	switch e.DowntimeKind {
	case fsm.DowntimeMeasured, fsm.DowntimeAtLeast:
		entry.Downtime = new(wire.Duration(e.Downtime.Truncate(time.Microsecond)))
	case fsm.DowntimeAtMost:
		entry.Downtime = new(wire.Duration(e.Downtime.Truncate(time.Millisecond) + time.Millisecond))
	}
	if e.Note != nil {
		entry.By, entry.Reason = e.Note.By, e.Note.Reason
	}
	return entry
}
