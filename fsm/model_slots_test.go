package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// This file is the reference model of limits.

func (l *modelLease) requested() string { return cmp.Or(l.slotOf, l.key) }

func (l *modelLease) result(op *fsm.Acquire) *modelResult {
	r := &modelResult{token: l.token, acquire: op}
	if l.limit != 0 {
		r.slot = l.key
	}
	return r
}

// holders returns the lease of key and those of its slots, in key order.
func (t *model) holders(key string) (all []*modelLease) {
	for _, k := range slices.Sorted(maps.Keys(t.leases)) {
		if l := t.leases[k]; l.key == key || l.slotOf == key {
			all = append(all, l)
		}
	}
	return all
}

// grantOf returns the holder's lease of key or of a slot. It prefers one that is not revoked.
func (t *model) grantOf(key, session, holder string) (found *modelLease) {
	for _, l := range t.holders(key) {
		if l.session == session && l.holder == holder {
			if found = l; l.state != "revoked" {
				break
			}
		}
	}
	return found
}

// room returns the lease key that one more holder with the limit would get, or "".
func (t *model) room(key string, limit uint32) string {
	holders := t.holders(key)
	for _, l := range holders {
		if l.key == key || len(holders) >= int(min(limit, l.limit)) {
			return ""
		}
	}
	if limit == 0 {
		return key
	}
	for i := range limit {
		if slot := fmt.Sprintf("%s#%d", key, i); t.leases[slot] == nil {
			return slot
		}
	}
	return ""
}

func (t *model) admit(key string, w *modelWaiter) *modelLease {
	l := t.grant(t.room(key, w.limit), w)
	if w.limit != 0 {
		l.slotOf, l.limit = key, w.limit
	}
	return l
}

// freed serves the queue that l came from, and then the others that its key can serve.
func (t *model) freed(l *modelLease) {
	h := modelHandover{failed: l.failed}
	if t.ending != nil && t.ending.marks["drain"] == 0 {
		h.waits = func(chosen *modelSession) bool { return max(t.stamp-chosen.at, chosen.at-t.stamp) < second }
	}
	t.serve(l.requested(), l.to, h)
	if l.limit != 0 {
		t.serve(l.key, "", modelHandover{})
	} else if i := strings.LastIndex(l.key, "#"); i > 0 {
		t.serve(l.key[:i], "", modelHandover{})
	}
}

// leaseKey returns key or the key of one of its slots in use.
func (g *generator) leaseKey(key string) string {
	if holders := g.model.holders(key); len(holders) > 0 {
		return pick(g, holders).key
	}
	return key
}

// noteSlots records which cases of limits and checkpoints the state has.
func (t *model) noteSlots(seen map[string]bool) {
	note := func(what string, is bool) { seen[what] = seen[what] || is }
	holders := t.holders("k1")
	for _, l := range holders {
		note("slot "+l.state, l.limit != 0)
		note("mixed limits", l.limit != holders[0].limit)
		note("ordinary lease on a slot", l.limit != 0 && t.leases["k1#1"] != nil && t.leases["k1#1"].limit == 0)
	}
	note("three slots", len(holders) == 3)
	for _, w := range t.queues["k1"] {
		note("waiter held back", !t.barred && t.mayRun(w.session) && t.room("k1", w.limit) != "")
	}
	for key, c := range t.checkpoints {
		note("checkpoint", c.set)
		note("checkpoint done", c.done)
		note("checkpoint of an earlier grant", c.set && t.leases[key] != nil && t.leases[key].token > c.token)
	}
}
