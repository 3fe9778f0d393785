package fsm

import (
	"cmp"
	"slices"
	"time"

	"github.com/miwnode/miwnode/internal/base/stateversion"
)

// LedgerEntry is one grant in the ownership history, or an annotation of a grant: the leader's
// report that its run overlapped with that of an earlier grant (EndOverlap), or the holder's
// report that its host was suspended (EndSlept).
type LedgerEntry struct {
	Key             string
	Token           uint64
	Who             *Identity // never nil
	GrantedAt       int64     // Unix nanoseconds
	GrantedRevision uint64
	EndedAt         int64  // Unix nanoseconds; 0 = still open
	EndedRevision   uint64 // 0 = still open
	EndReason       EndReason
	Note            *Note // never nil
	// Former is the token of the key's previous grant, or 0 if there was none or it was
	// evicted from the ledger. It is computed on read.
	Former uint64
	// Gap is how long the key was unowned before this grant, according to the timestamps. It
	// is computed on read. It is 0 if the previous grant was evicted from the ledger, or ended
	// in the entry that made this grant.
	Gap time.Duration
	// Downtime is how long the key's work was not running before this grant: from the end of
	// the last run under an earlier grant to the start of the first run under this one.
	// DowntimeKind says what is known about it. Both are computed on read.
	Downtime     time.Duration
	DowntimeKind DowntimeKind

	class   grantClass
	purpose purpose
	// unstored means that the grant ended below stateversion.SingletonPause, so snapshots omit its
	// purpose. Replicas can differ in both fields, and Apply must not read them.
	unstored bool
	runs     *runTimes // nil until a start is recorded
}

// endedCleanly reports whether the holder gave up the grant on its own, and without a failure.
func (e *LedgerEntry) endedCleanly() bool {
	return (e.EndReason == EndReleased || e.EndReason == EndClosed) && e.Note.Reason == ""
}

// compareEntries orders entries by token, then by their end. An open grant follows its annotations.
func compareEntries(a, b *LedgerEntry) int {
	return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.EndedRevision-1, b.EndedRevision-1)) // 0 wraps around
}

func (s *State) addToLedger(e LedgerEntry) {
	s.usage.add(e.cost())
	for s.ledger.full() || s.ringTooLarge(ledgerTable) {
		s.usage.remove(s.ledger.evict())
	}
	s.ledger.push(e)
}

// HistoryQuery selects entries of the ledger.
type HistoryQuery struct {
	Key   string // "" = all keys
	Since uint64 // only grants that began or ended after this revision
	Limit int    // return at most this many of the newest; <= 0 means 1000
	// Before, unless it is 0, selects only grants with a smaller token.
	Before uint64
	// OmitLocks leaves out short locks, except those that are still held and five seconds old at Now,
	// in Unix nanoseconds. Below state version 13, it judges past grants by their length and key.
	OmitLocks bool
	Now       int64
}

const defaultHistoryLimit = 1000

// History returns the matching grants, including open ones, oldest first. It scans the whole
// ledger and, if q.Key is empty, all leases.
func (v *View) History(q HistoryQuery) []*LedgerEntry {
	var out []*LedgerEntry
	before := func(token uint64) bool { return q.Before == 0 || token < q.Before }
	var work map[string]bool
	if q.OmitLocks {
		work = v.workKeys()
	}
	for e := range v.ledger.all() {
		if q.OmitLocks && (e.class == lockGrant || !work[e.Key]) {
			continue
		}
		if (q.Key == "" || q.Key == e.Key) && e.EndedRevision > q.Since && before(e.Token) {
			out = append(out, e)
		}
	}
	limit := q.Limit
	if limit <= 0 {
		limit = defaultHistoryLimit
	}
	// Only the newest open grants can be in the result, so the others are dropped on the way.
	var open []*Lease
	var floor uint64
	add := func(l *Lease) {
		if l.Token < floor || l.State == Barred || l.AcquiredRevision <= q.Since || !before(l.Token) {
			return
		}
		if q.OmitLocks && l.class(q.Now) == lockGrant && time.Duration(q.Now-l.AcquiredAt) < listedAfter && !work[l.Key] {
			return
		}
		if open = append(open, l); len(open)/2 > limit {
			slices.SortFunc(open, func(a, b *Lease) int { return cmp.Compare(a.Token, b.Token) })
			open = slices.Delete(open, 0, len(open)-limit)
			floor = open[0].Token
		}
	}
	if q.Key == "" {
		for l := range v.Leases("", "") {
			add(l)
		}
	} else if l, ok := v.Lease(q.Key); ok {
		add(l)
	}
	for _, l := range open {
		out = append(out, &LedgerEntry{
			Key:             l.Key,
			Token:           l.Token,
			Who:             l.Who,
			GrantedAt:       l.AcquiredAt,
			GrantedRevision: l.AcquiredRevision,
			Note:            l.Note,
			class:           l.class(q.Now),
			runs:            l.runs,
		})
	}
	slices.SortStableFunc(out, compareEntries)
	if len(out) > limit {
		out = out[len(out)-limit:]
	}
	return v.withGaps(out)
}

// withGaps returns copies of entries with the fields set that are computed on read.
func (v *View) withGaps(entries []*LedgerEntry) []*LedgerEntry {
	ended := make(map[string][]*LedgerEntry, len(entries)) // by key, oldest first
	for _, e := range entries {
		ended[e.Key] = nil
	}
	for e := range v.ledger.all() {
		if grants, ok := ended[e.Key]; ok && e.EndReason.ends() {
			ended[e.Key] = append(grants, e)
		}
	}
	for _, grants := range ended {
		slices.SortFunc(grants, compareEntries)
	}
	out := make([]*LedgerEntry, len(entries))
	for i, e := range entries {
		c := *e
		out[i] = &c
		grants := ended[c.Key]
		n, _ := slices.BinarySearchFunc(grants, c.Token, func(e *LedgerEntry, token uint64) int { return cmp.Compare(e.Token, token) })
		if n == 0 || !c.EndReason.ends() || !v.ledger.adjacent(grants[n-1], e) {
			continue
		}
		former := grants[n-1]
		c.Former = former.Token
		c.Gap = max(0, time.Duration(c.GrantedAt-former.EndedAt))
		switch {
		case v.cluster.version < stateversion.RunTimes:
		case idleBetween(former, &c):
			c.DowntimeKind = DowntimeIdle
		default:
			c.Downtime, c.DowntimeKind = downtime(grants[:n], c.runs)
		}
	}
	return out
}
