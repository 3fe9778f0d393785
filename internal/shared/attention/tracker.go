package attention

import (
	"maps"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// workloadsPerUpdate is about how many workloads of clients' groups one update examines. If
// there are more, the groups take turns.
const workloadsPerUpdate = 100_000

// Item is a finding that is listed.
type Item struct {
	Finding
	Since time.Time
}

// List is what needs attention.
type List struct {
	// Items is ordered by kind and key. It has at most MaxItems, shared among the kinds.
	Items  []Item
	Counts [Kinds]int // including what Items omits
	// Own holds the listed findings of this node's sources, which its peers cannot derive.
	Own []Finding
	// Added holds the first new item of each kind, even if Items omits it. Key is "" if none is new.
	Added [Kinds]Finding
}

// Tracker turns findings into a List. It reads no clock and is not safe for concurrent use.
type Tracker struct {
	leases  leaseWatch
	groups  map[string]examined
	others  examined // workers, queues and retries
	onsets  map[subject]onset
	listed  map[string]Item // by the previous update, by key
	updates int
	live    bool // the previous update saw a current replica
}

// examined caches findings that depend only on the state.
type examined struct {
	revision uint64
	stale    bool
	findings []Finding
}

func (e examined) current(f Facts) bool { return e.revision == f.View.Revision() && e.stale == f.Stale }

// subject identifies a finding across updates.
type subject struct {
	kind    Kind
	key     string
	counted bool
}

func (f Finding) subject() subject { return subject{f.Kind, f.Key, f.Count > 0} }

// onset is the beginning of a finding.
type onset struct {
	seen  time.Duration // on the monotonic clock
	since time.Time
}

// NewTracker returns a Tracker that has seen nothing.
func NewTracker() *Tracker {
	return &Tracker{leases: leaseWatch{stopping: map[string]bool{}, failed: map[string]*keyFailure{}, crashed: crashWatch{}}}
}

// Update returns the list at the monotonic time now. own holds the findings of this node's
// sources, and peers what other nodes have reported from their List.Own.
func (t *Tracker) Update(f Facts, now time.Duration, own, peers []Finding) List {
	if !t.live && !f.Stale { // work needs time to start after an outage
		maps.DeleteFunc(t.onsets, func(s subject, _ onset) bool { return s.kind == Unowned })
	}
	live := t.live && !f.Stale
	t.leases.advance(f, now, live)
	if !t.others.current(f) {
		t.others = examined{f.View.Revision(), f.Stale, slices.Concat(f.examineWorkers(), f.examineQueues(), f.examineRetries())}
	}
	// The state comes first, because it words an entry the same on every node.
	all := slices.Concat(t.leases.findings(f, now), t.examineGroups(f), t.others.findings, f.delayOutdated(peers), own)

	var list List
	onsets, byKey := make(map[subject]onset, len(all)), map[string]Item{}
	for i, found := range all {
		s := found.subject()
		before, known := t.onsets[s]
		o, repeated := onsets[s]
		switch {
		case repeated:
		case known:
			o = before
		case found.At != 0 && found.At < f.Now.UnixNano() && (!live || f.Now.Sub(time.Unix(0, found.At)) < 2*Grace):
			o = onset{seen: now, since: time.Unix(0, found.At)}
		default: // there is no timestamp, or it is from a wrong clock
			o = onset{seen: now, since: f.Now}
		}
		if onsets[s] = o; now-o.seen < found.After {
			continue
		}
		if i >= len(all)-len(own) {
			list.Own = append(list.Own, Finding{Kind: found.Kind, Key: found.Key, Detail: found.Detail, Quote: found.Quote, At: o.since.UnixNano()}.Clipped())
		}
		if found.Count > 0 {
			list.Counts[found.Kind] += found.Count
		} else if other, ok := byKey[found.Key]; !ok || found.Kind < other.Kind {
			byKey[found.Key] = Item{found, o.since}
		}
	}
	list.fill(slices.Collect(maps.Values(byKey)), t.listed)
	t.onsets, t.listed, t.live = onsets, byKey, !f.Stale
	t.updates++
	return list
}

// examineGroups returns the findings of all groups. It examines those that may have changed.
func (t *Tracker) examineGroups(f Facts) (all []Finding) {
	workloads := 0
	for g := range f.View.Groups() {
		workloads += g.WantedCount()
	}
	turns, groups := 1+workloads/workloadsPerUpdate, make(map[string]examined, len(t.groups))
	for g := range f.View.Groups() {
		e := t.groups[g.Name]
		if !e.current(f) && (g.Embedded() || (t.updates+len(groups))%turns == 0) {
			limit := min(MaxItems, 1+maxKeys/f.View.GroupCount())
			if g.Name == fsm.SchedulesGroup || g.Name == fsm.WorkersGroup {
				limit = fsm.MaxWorkloads // their keys can have other findings, and must count once
			}
			e = examined{f.View.Revision(), f.Stale, f.examineGroup(g, limit)}
		}
		groups[g.Name], all = e, append(all, e.findings...)
	}
	t.groups = groups
	return all
}

// fill counts the items, and keeps as many of each kind as fit.
func (l *List) fill(items []Item, previous map[string]Item) {
	slices.SortFunc(items, func(a, b Item) int { return compare(a.Finding, b.Finding) })
	var have, keep [Kinds]int
	for _, item := range items {
		have[item.Kind]++
		l.Counts[item.Kind]++
		if old, listed := previous[item.Key]; (!listed || old.Kind != item.Kind) && l.Added[item.Kind].Key == "" {
			l.Added[item.Kind] = item.Finding
		}
	}
	for kind, room := Kind(0), min(MaxItems, len(items)); room > 0; kind = (kind + 1) % Kinds {
		if keep[kind] < have[kind] {
			keep[kind]++
			room--
		}
	}
	for _, item := range items {
		if keep[item.Kind]--; keep[item.Kind] >= 0 {
			item.Finding = item.Clipped()
			l.Items = append(l.Items, item)
		}
	}
}
