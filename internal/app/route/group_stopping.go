package route

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/miwnode/miwnode/fsm"
)

// A stopping replica leaves its group before its requests have finished, and the state then no longer has
// its keys. This file finds them.

// These stand for the keys of a stopping replica, and agree with no other keys about any ID.
var (
	differentKeys = &Keys{name: "the keys of a replica that is stopping", numbered: true}
	unknownKeys   = &Keys{name: "the keys of a stopping replica that does not respond", numbered: true}
)

// addStopping adds the other replicas that have left the group and still hold some of its leases to
// g.seen. g.mu must be held.
func (g *Group) addStopping(v *fsm.View, previous declarations) {
	for l := range v.Leases(fsm.WorkloadKey(g.name, ""), "") {
		s, live := v.Session(l.SessionID)
		if l.Group != g.name || !live || s.Client || s.InstanceID == g.r.c.InstanceID() {
			continue
		}
		k := cmp.Or(g.seen.bySession[s.ID], previous.bySession[s.ID], unknownKeys)
		if k == unknownKeys && !g.own.has(l.Key) {
			k = differentKeys
		}
		// A non-member serves no requests, so it need not start waiting for unknown keys. It could wait
		// forever, because askStopping no longer runs once this replica is stopping.
		if k != unknownKeys || g.joined != 0 || previous.bySession[s.ID] != nil {
			g.seen.bySession[s.ID] = k
		}
	}
}

// askStopping asks the replicas whose keys are unknown, and reports whether there were any.
func (g *Group) askStopping(ctx context.Context) (asked bool) {
	g.mu.Lock()
	seen, joined := maps.Clone(g.seen.bySession), g.joined
	g.mu.Unlock()
	for id, k := range seen {
		s, live := g.r.c.View().Session(id)
		if k != unknownKeys || !live {
			continue
		}
		asked = true
		st, err := g.r.ask(ctx, s, query{Group: g.name})
		if err != nil {
			continue
		}
		names := st.Keys
		if recorded := recordedKeys(g.r.c.View(), g.name); st.Key == "" && recorded != "" { // it has no Route
			names = []string{recorded}
		}
		g.mu.Lock()
		if g.joined == joined && g.seen.bySession[id] == unknownKeys {
			g.seen.bySession[id] = g.own
			if slices.ContainsFunc(names, func(name string) bool { return name != g.own.name }) {
				g.seen.bySession[id] = differentKeys
			}
			g.update()
		}
		g.mu.Unlock()
	}
	return asked
}

// keysInUse returns the names of the sets of keys under which this replica may be serving requests.
func (g *Group) keysInUse() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	names := slices.Collect(maps.Keys(g.former))
	if g.areShards(g.declared) {
		names = append(names, g.declared.name)
	}
	return names
}
