package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sort"

	"github.com/miwnode/miwnode/fsm"
)

// dump and dumpView describe the model and a View in the same format.
func (t *model) dump() (out []string) {
	out = append(out, fmt.Sprintf("cluster token=%d barred=%v rivals=%v", t.tokens, t.barred, t.rivals))
	for _, id := range slices.Sorted(maps.Keys(t.sessions)) {
		s := t.sessions[id]
		out = append(out, fmt.Sprintf("session %s %s changed=%d drain=%d cordon=%d load=%d", id, s.open.InstanceId, s.changed, s.marks["drain"], s.marks["cordon"], t.load(id)))
	}
	byOrder := slices.SortedFunc(maps.Values(t.sessions), func(a, b *modelSession) int { return cmp.Compare(a.order, b.order) })
	for _, s := range byOrder {
		if s.open.InstanceId != "" {
			out = append(out, "instance "+s.open.InstanceId)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.leases)) {
		l := t.leases[key]
		out = append(out, fmt.Sprintf("lease %s %d %s session=%s holder=%s to=%s by=%s group=%s granted=%d changed=%d asks=%v hold=%d limit=%d", key, l.token, l.state, l.session, l.holder, l.to, l.by, l.group, l.granted, l.changed, l.asks, l.holdLeft, l.limit))
	}
	for _, key := range slices.Sorted(maps.Keys(t.queues)) {
		for _, w := range t.queues[key] {
			out = append(out, fmt.Sprintf("waiter %s %s %s %d", key, w.session, w.holder, w.limit))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.checkpoints)) {
		out = append(out, fmt.Sprintf("checkpoint %s %+v", key, t.checkpoints[key]))
	}
	out = append(out, t.dumpGroups()...)
	out = append(out, t.dumpWorkers()...)
	return append(out, slices.Sorted(slices.Values(t.ledger))...)
}

func dumpView(v *fsm.View, keys []string) (out []string) {
	revision := func(m *fsm.Mark) uint64 {
		if m == nil {
			return 0
		}
		return m.Revision
	}
	out = append(out, fmt.Sprintf("cluster token=%d barred=%v rivals=%v", v.LastToken(), v.Cluster().GrantBar > 0, v.Rivals()))
	for s := range v.Sessions() {
		held, arriving := s.Work()
		out = append(out, fmt.Sprintf("session %s %s changed=%d drain=%d cordon=%d load=%d", s.ID, s.InstanceID, s.ChangedRevision, revision(s.Drain), revision(s.Cordon), held+arriving))
	}
	for s := range v.Instances() {
		out = append(out, "instance "+s.InstanceID)
	}
	for l := range v.Leases("", "") {
		out = append(out, fmt.Sprintf("lease %s %d %v session=%s holder=%s to=%s by=%s group=%s granted=%d changed=%d asks=%v hold=%d limit=%d", l.Key, l.Token, l.State, l.SessionID, l.Holder, l.Note.To, l.Note.By, l.Group, l.AcquiredRevision, l.ChangedRevision, l.Record().Asks, l.HoldLeft().Milliseconds(), l.Limit()))
	}
	sort.Strings(keys)
	for _, key := range keys {
		for w := range v.Waiters(key) {
			out = append(out, fmt.Sprintf("waiter %s %s %s %d", w.Key, w.SessionID, w.Holder, w.Limit()))
		}
	}
	for c := range v.Checkpoints("", "") {
		out = append(out, fmt.Sprintf("checkpoint %s %+v", c.Key, modelCheckpoint{string(c.Value), c.Value != nil, c.Done, c.Token, c.Sequence, c.Revision, c.At}))
	}
	out = append(out, dumpGroups(v)...)
	out = append(out, dumpWorkers(v)...)
	entries := v.History(fsm.HistoryQuery{Limit: 1 << 30})
	var ledger []string
	for _, e := range entries {
		if e.EndedRevision != 0 {
			ledger = append(ledger, fmt.Sprintf("%s %d %s %d-%d %v", e.Key, e.Token, e.Who.InstanceID, e.GrantedRevision, e.EndedRevision, e.EndReason))
		}
	}
	sort.Strings(ledger)
	return append(out, ledger...)
}
