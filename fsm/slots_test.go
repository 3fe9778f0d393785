package fsm_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/miwnode/miwnode/fsm"
)

// checkSlot fails if l is a slot that the index lacks, or that shares its key with too many holders.
func checkSlot(t testing.TB, v *fsm.View, l *fsm.Lease) {
	t.Helper()
	if l.Limit() == 0 {
		return
	}
	slots := slotsOf(v, l.RequestedKey())
	if !slices.Contains(slots, l) || len(slots) > l.Limit() {
		t.Errorf("%q has the limit %d, and the slots are %v", l.Key, l.Limit(), slots)
	}
	for _, slot := range slots {
		if main, _ := v.Lease(slot.Key); main != slot {
			t.Errorf("the index of slots has another record of %q than the table", slot.Key)
		}
	}
	if whole, ok := v.Lease(l.RequestedKey()); ok && whole.Limit() == 0 {
		t.Errorf("both %q and %q are taken", whole.Key, l.Key)
	}
}

// hasRoom reports whether key admits one more holder with the limit.
func hasRoom(v *fsm.View, key string, limit int) bool {
	slots := slotsOf(v, key)
	if _, taken := v.Lease(key); taken || slices.ContainsFunc(slots, func(l *fsm.Lease) bool { return len(slots) >= min(limit, l.Limit()) }) {
		return false
	}
	for slot := range limit {
		if _, taken := v.Lease(fmt.Sprintf("%s#%d", key, slot)); !taken {
			return true
		}
	}
	return limit == 0
}

// A group's grant has the limit 1, so it waits for slots that were acquired directly.
func TestSlots_KeepAWorkloadFromItsGroup(t *testing.T) {
	l := newLogAt(t, 11)
	l.done(&fsm.JoinGroup{Group: "g", SessionId: "node", CatalogHash: l.catalog("w"), Settings: &fsm.GroupSettings{}})
	l.done(openClient("c"))
	r := l.done(&fsm.Acquire{Key: "g/w", SessionId: "c", Limit: 2})
	move := &fsm.MoveWorkload{Group: "g", Workload: "w", ToInstance: "i-node"}
	l.refused(move, fsm.ErrLeaseHeld)
	l.done(&fsm.Release{Key: r.SlotKey, SessionId: "c", Token: r.Token})
	l.done(move)
	l.refused(&fsm.Acquire{Key: "g/w", SessionId: "c", Limit: 2}, fsm.ErrLeaseHeld)
}

// A waiter has paid for the slot with the longest key, so that granting it needs no room.
func TestSlots_HighestLimit(t *testing.T) {
	l := newLogAt(t, 11)
	key := padded(0, 508)
	for i := range 1001 {
		l.accept(fsm.NewCommand(&fsm.Acquire{Key: key, SessionId: "node", Holder: padded(i, 6), Wait: true, Limit: 1000}))
	}
	waiter, leases := l.tableBytes("waiters"), l.tableBytes("leases")
	l.done(&fsm.Release{Key: key + "#999", SessionId: "node", Token: token(1000)})
	if got, _ := l.state.View().Grant(key, "node", "001000"); got == nil || got.Key != key+"#999" || l.tableBytes("leases") != leases {
		t.Fatalf("the waiter got %+v", got)
	}
	l.done(&fsm.Release{Key: key + "#999", SessionId: "node", Token: token(1001)})
	if lease := leases - l.tableBytes("leases"); lease != waiter {
		t.Errorf("the waiter cost %d bytes, its lease %d", waiter, lease)
	}
}

// slotsOf returns the leases of the slots of key.
func slotsOf(v *fsm.View, key string) []*fsm.Lease {
	return slices.DeleteFunc(slices.Collect(v.LeasesOf(key)), func(l *fsm.Lease) bool { return l.Key == key })
}
