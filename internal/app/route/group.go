package route

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// acceptInterval is the time between two checks whether the cluster has accepted new keys.
const acceptInterval = 50 * time.Millisecond

// Group keeps the agreement about the keys of one group up to date. It is safe for concurrent use.
//
// The keys are taken for shards if they are those of miwnode.Shards, or once they receive mapped IDs.
// Other keys are names, such as those of tenants, and replicas are free to declare different ones.
type Group struct {
	r            *Router
	name         string
	drainTimeout time.Duration
	agreement    atomic.Pointer[agreement]
	changed      syncutil.Broadcast // agreement was replaced, or the keys became shards
	leave        *change            // declares no keys
	hashed       atomic.Bool        // this replica maps IDs to the keys; set while mu is held
	named        atomic.Bool        // it routes by the names of the keys
	receivesIDs  atomic.Bool        // it is hashed, or has served an ID that another replica has mapped; set while mu is held

	firstHash, firstReceived sync.Once

	mu       sync.Mutex
	own      *Keys
	wanted   *change          // the last that SetKeys has accepted
	refused  error            // of the last SetKeys
	withheld bool             // leave stands in for wanted
	admitted uint64           // for own; see checkShards
	running  bool             // the local state has been current
	queued   *change          // the latest, while another is pending
	pending  *change          // waits until retiring is 0
	declared *Keys            // by the last Declare
	former   map[string]*Keys // of earlier ones, by name, while requests may be served under them
	accepted func() bool      // of the last Declare
	seen     declarations
	joined   uint64 // revision at which this replica became a member, or 0

	retire            chan struct{} // closed to replace the current servers
	serving, retiring int           // numbers of current and of replaced servers
}

// Declare sends keys to the cluster without waiting. accepted reports whether the local state has them.
// It may be called again after another has been.
type Declare func() (accepted func() bool)

// change is a call of SetKeys.
type change struct {
	keys    *Keys
	declare Declare
}

// NewGroup returns a Group without keys. leave declares none.
func (r *Router) NewGroup(name string, drainTimeout time.Duration, leave Declare) *Group {
	g := &Group{r: r, name: name, drainTimeout: drainTimeout, own: NewKeys(name, nil), former: map[string]*Keys{}, retire: make(chan struct{})}
	g.leave = &change{g.own, leave}
	g.declared, g.wanted = g.own, g.leave
	g.agreement.Store(&agreement{own: g.own})
	r.groups.byName.LoadOrStore(name, g) // the App refuses a second declaration
	return g
}

// ShardKey implements miwnode.Group.ShardKey.
func (g *Group) ShardKey(id string) string {
	g.MarkHashed()
	return g.agreement.Load().own.For(id)
}

// MarkHashed records that the program maps IDs to the keys. When any call returns, the agreement reflects that.
func (g *Group) MarkHashed() { g.firstHash.Do(func() { g.mark(&g.hashed) }) }

// markReceivesIDs is like MarkHashed, for an ID that another replica has mapped.
func (g *Group) markReceivesIDs() { g.firstReceived.Do(func() { g.mark(&g.receivesIDs) }) }

// mark sets hashed or receivesIDs. The first implies the second.
func (g *Group) mark(flag *atomic.Bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	flag.Store(true)
	g.receivesIDs.Store(true)
	g.update()
	g.changed.Send()
}

// MarkNamed records that the program routes by the names of the keys.
func (g *Group) MarkNamed() {
	if !g.named.Load() && !g.named.Swap(true) {
		g.changed.Send()
	}
}

// onlyNamed reports whether the program routes by name, and maps no IDs.
func (g *Group) onlyNamed() bool { return g.named.Load() && !g.hashed.Load() }

// SetKeys replaces the keys. It calls declare once no request is being served under the previous
// shards, unless a later call replaces it. Calls of declare do not overlap. It returns an error that
// matches ErrResharded, and changes nothing, if the new keys would part IDs from their checkpoints.
func (g *Group) SetKeys(keys []string, declare Declare) error {
	next := NewKeys(g.name, keys)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !sameKeys(next, g.own) {
		checked := g.running && g.hashed.Load()
		if checked {
			if g.refused = checkShards(g.r.c.View(), g.name, next, notAdmitted); g.refused != nil {
				return g.refused
			}
		}
		g.admitted = notAdmitted
		if checked && len(g.own.leaseKeys) > 0 {
			// Its shards keep running. To withdraw them later would take down every replica at once.
			g.admitted = admittedForGood
		}
		g.own = next
	}
	g.wanted, g.refused = &change{g.own, declare}, nil
	if !g.withheld {
		g.queued = g.wanted
	}
	g.update()
	g.changed.Send()
	return nil
}

// areShards reports whether IDs are mapped to k. g.mu must be held.
func (g *Group) areShards(k *Keys) bool {
	return k.numbered || g.receivesIDs.Load() && len(k.leaseKeys) > 0
}

// Run follows the group until ctx is done.
func (g *Group) Run(ctx context.Context) {
	defer g.r.c.AddAttentionSource(g.findings)()
	wake, unwatch := g.r.c.Watch(fsm.GroupTopic(g.name))
	defer unwatch()
	for { // an outdated state would not show whether the shards have changed
		if _, err := g.r.c.Holder().Session(ctx); err == nil {
			break
		}
		if syncutil.Sleep(ctx, time.Second) != nil {
			return
		}
	}
	var warned time.Time // the start of the last disagreement that was logged
	for ctx.Err() == nil {
		changed := g.changed.Wait()
		g.mu.Lock()
		g.running = true
		g.update()
		a, declaring := g.agreement.Load(), len(g.former) > 0 || g.pending != nil
		g.mu.Unlock()

		next := recordInterval
		if g.hashed.Load() && !isRecorded(g.r.c.View(), g.name, a.own) {
			next = checkpointInterval
		}
		switch {
		case len(a.others) == 0 || !a.refuses:
			g.record(ctx, a)
		case time.Since(a.since) < disagreementGrace:
			next = disagreementGrace - time.Since(a.since)
		case !warned.Equal(a.since):
			warned = a.since
			g.r.log.Warn(disagreementSummary, "group", g.name, "reason", a.describe())
		}
		if asked := g.askStopping(ctx); asked || declaring {
			next = acceptInterval
		}
		select {
		case <-wake:
		case <-changed:
		case <-time.After(next):
		case <-ctx.Done():
		}
	}
}

// advance declares the changes that it can. A pending change is never replaced, so that frequent
// changes cannot delay all of them. g.mu must be held.
func (g *Group) advance() {
	for g.pending != nil || g.queued != nil {
		next := cmp.Or(g.pending, g.queued)
		moves := g.running && g.areShards(g.declared) && !sameKeys(g.declared, next.keys)
		if g.pending == nil {
			if g.pending, g.queued = next, nil; moves && g.receivesIDs.Load() && g.areShards(next.keys) {
				g.retireServers()
			}
		}
		if g.retiring > 0 {
			return
		}
		if moves {
			g.former[g.declared.name] = g.declared
		}
		g.declared, g.accepted, g.pending = next.keys, next.declare(), nil
	}
}

// update advances the declarations, and recomputes the agreement. g.mu must be held.
func (g *Group) update() {
	resharded := g.admit(g.r.c.View())
	g.advance()
	leaving := len(g.declared.leaseKeys) == 0 && g.serving+g.retiring > 0
	if len(g.former) > 0 && !leaving && g.accepted() {
		clear(g.former)
	}
	before := g.agreement.Load()
	others, established := g.compare(g.r.c.View(), before)
	if resharded != nil { // this replica stays out of the group, and so disputes nothing
		others, established = nil, false
	}
	refuses := g.receivesIDs.Load() && len(others) > 0
	sameVerdict := established == before.established && refuses == before.refuses && (resharded == nil) == (before.resharded == nil)
	if g.own == before.own && sameVerdict && slices.EqualFunc(others, before.others, sameKeys) {
		return
	}
	since := before.since
	if len(before.others) == 0 && len(others) > 0 {
		since = time.Now()
		if refuses {
			g.retireServers() // their streams would outlive the mapping of IDs to shards
		}
	}
	if resharded != nil {
		g.r.log.Error("the replica serves none of the group, because its shards have changed", "group", g.name, "error", resharded)
	}
	g.agreement.Store(&agreement{own: g.own, others: others, since: since, established: established, refuses: refuses, resharded: resharded})
	g.r.groups.invalidate()
	g.changed.Send()
}

// compare returns the fields of the agreement that follows before. g.mu must be held.
func (g *Group) compare(v *fsm.View, before *agreement) (others []*Keys, established bool) {
	joined, previous := g.joinedIn(v), g.seen
	established = before.established && before.own == g.own && joined == g.joined
	if joined != 0 && joined != g.joined {
		previous.bySession = nil // others may have changed their keys while this replica was not a member
	}
	g.joined, g.seen = joined, declarations{}
	group, ok := v.Group(g.name)
	if !ok || !g.running || !g.areShards(g.own) {
		return nil, false
	}
	g.seen = readDeclarations(group, previous)
	if !established || len(before.others) > 0 {
		g.addStopping(v, previous)
	}
	others = slices.AppendSeq(slices.Collect(maps.Values(g.former)), maps.Values(g.seen.bySession))
	if g.pending != nil {
		others = append(others, g.declared, g.pending.keys)
	}
	others = slices.DeleteFunc(others, func(k *Keys) bool { return sameKeys(k, g.own) || !g.areShards(k) })
	slices.SortFunc(others, func(a, b *Keys) int { return strings.Compare(a.name, b.name) })
	return slices.CompactFunc(others, sameKeys), established || joined != 0 && len(others) == 0
}

// joinedIn returns the revision at which this replica joined the group, or 0 if it is not a member.
func (g *Group) joinedIn(v *fsm.View) uint64 {
	if group, ok := v.Group(g.name); ok {
		if m, ok := group.Member(g.r.c.InstanceID()); ok {
			return m.JoinedRevision
		}
	}
	return 0
}
