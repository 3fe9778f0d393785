package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// This file is the reference model of spreading singletons.

// modelHandover describes why a queue is served.
type modelHandover struct {
	failed bool
	waits  func(chosen *modelSession) bool // nil: never
}

var mayWait = modelHandover{waits: func(*modelSession) bool { return true }}

func (t *model) spreads(w *modelWaiter) bool {
	return t.version >= 15 && t.sessions[w.session].open.NodeId != "" && w.limit == 0 && strings.HasPrefix(w.holder, "runner-spread-")
}

func (t *model) load(session string) (n int) {
	for _, l := range t.leases {
		if l.session == session && l.isWork() {
			n++
		}
		if l.group != "" && l.state != "barred" && l.to != "" && t.instance(l.to) == session {
			n++
		}
	}
	return n
}

func (t *model) knowsOtherNode(node string) bool {
	for _, s := range t.sessions {
		if id := s.open.NodeId; id != "" && id != node && t.clients[id] != nil {
			return true
		}
	}
	return false
}

// countGrant updates the waiters of a singleton whose grant is ending.
func (t *model) countGrant(l *modelLease, lost bool) {
	if t.version < 16 || !strings.HasPrefix(l.holder, "runner-spread-") {
		return
	}
	minAge := time.Second
	if lost && t.ending != nil {
		minAge += time.Duration(t.ending.open.TtlMs) * time.Millisecond
	}
	for _, w := range t.queues[l.key] {
		if time.Duration(t.stamp-l.at).Abs() >= 10*time.Minute {
			t.seen["a long grant ends the turns"] = t.seen["a long grant ends the turns"] || w.passedOver >= 4
			w.passedOver = 0
		} else if t.spreads(w) && time.Duration(t.stamp-t.sessions[w.session].at).Abs() >= minAge {
			w.passedOver += map[bool]int{true: 4, false: 1}[lost]
		}
	}
}

// spread serves a free key whose first eligible waiter spreads.
func (t *model) spread(key string, h modelHandover) {
	all := slices.DeleteFunc(slices.Clone(t.queues[key]), func(w *modelWaiter) bool { return !t.mayRun(w.session) })
	other := slices.IndexFunc(all, func(w *modelWaiter) bool { return !t.spreads(w) })
	if other >= 0 {
		all = all[:other]
	}
	slices.SortStableFunc(all, func(a, b *modelWaiter) int {
		if turns := b.passedOver/4 - a.passedOver/4; t.version >= 16 && turns != 0 {
			return turns
		}
		if t.version == 15 && h.failed && a.passedOver != b.passedOver {
			return b.passedOver - a.passedOver
		}
		return t.load(a.session) - t.load(b.session)
	})
	chosen, s := all[0], t.sessions[all[0].session]
	t.seen["least work before arrival"] = t.seen["least work before arrival"] || chosen != t.queues[key][0] && t.mayRun(t.queues[key][0].session)
	t.seen["a lock behind singletons"] = t.seen["a lock behind singletons"] || other >= 0
	for _, w := range all {
		t.seen["passed over before least work"] = t.seen["passed over before least work"] || t.load(w.session) < t.load(chosen.session)
		if h.failed && t.version == 15 {
			w.passedOver++
		}
	}
	idle := t.load(chosen.session) == 0
	if other < 0 && !idle && h.waits != nil && h.waits(s) && t.knowsOtherNode(s.open.NodeId) {
		t.seen["a free singleton waits"] = true
		return
	}
	t.admit(key, chosen)
	t.queues[key] = slices.DeleteFunc(slices.Clone(t.queues[key]), func(w *modelWaiter) bool { return w == chosen })
}

// waitsOf returns the keys for which the session is queued.
func (t *model) waitsOf(session string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.queues)), func(key string) bool {
		return !slices.ContainsFunc(t.queues[key], func(w *modelWaiter) bool { return w.session == session })
	})
}

// serveAllAfter serves every queue after a change to the waiters of the given keys. A singleton that
// waits for more replicas is affected only by its own waiters.
func (t *model) serveAllAfter(keys ...string) {
	for _, key := range slices.Sorted(maps.Keys(t.queues)) {
		if head := t.head(key); head == nil || !t.spreads(head) || slices.Contains(keys, key) {
			t.serve(key, "", mayWait)
		}
	}
}

// head returns the first eligible waiter, or nil.
func (t *model) head(key string) *modelWaiter {
	if i := slices.IndexFunc(t.queues[key], func(w *modelWaiter) bool { return t.mayRun(w.session) }); i >= 0 {
		return t.queues[key][i]
	}
	return nil
}

// Seeds from spreadSeeds on generate mostly singletons that spread.
const spreadSeeds = 1 << 32

func TestModel_Spread(t *testing.T) {
	testenv.SkipSlow(t)
	seen := map[string]bool{}
	for seed := range uint64(max(*histories/3, 20)) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			for what, is := range compareModel(t, spreadSeeds+seed, 400).seen {
				seen[what] = seen[what] || is
			}
		})
	}
	for _, what := range []string{"least work before arrival", "a lock behind singletons", "passed over before least work", "a free singleton waits", "a long grant ends the turns", "a patched catalog"} {
		if !seen[what] {
			t.Errorf("the generator never makes %q", what)
		}
	}
}

func (l *modelLease) isWork() bool {
	return l.group != "" || strings.HasPrefix(l.holder, "runner-") && !strings.HasPrefix(l.key, "miw/")
}
