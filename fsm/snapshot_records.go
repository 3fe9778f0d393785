package fsm

import (
	"time"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// This file converts between the state and snapshot records. snapshot_load.go validates the
// records and rebuilds the state.

// writeRecords passes every record to put, in snapshot order. A record is valid only during
// the call, because most records reuse their memory.
func (v *View) writeRecords(put func(*fsmpb.Record)) {
	put(&fsmpb.Record{Record: &fsmpb.Record_Cluster{Cluster: v.cluster.record()}})
	v.sessions.Scan(func(_ string, s *Session) bool {
		put(&fsmpb.Record{Record: &fsmpb.Record_Session{Session: s.record()}})
		return true
	})

	lease := &fsmpb.Record_Lease{Lease: &fsmpb.LeaseRecord{}}
	rec := &fsmpb.Record{Record: lease}
	v.leases.Scan(func(_ string, l *Lease) bool {
		l.fill(lease.Lease)
		put(rec)
		return true
	})
	v.queues.Scan(func(_ string, q *queue) bool {
		for _, w := range q.waiters {
			put(&fsmpb.Record{Record: &fsmpb.Record_Waiter{Waiter: w.record()}})
		}
		return true
	})
	v.clients.Scan(func(_ string, c *client) bool {
		put(&fsmpb.Record{Record: &fsmpb.Record_Client{Client: &fsmpb.ClientRecord{
			NodeId: c.nodeID, Boot: c.boot, LowWater: c.lowWater, RemovedRevision: c.retired,
		}}})
		for _, m := range c.results {
			put(&fsmpb.Record{Record: &fsmpb.Record_Result{Result: m.record()}})
		}
		return true
	})
	for _, e := range v.idempotency.order {
		put(&fsmpb.Record{Record: &fsmpb.Record_Keyed{Keyed: &fsmpb.KeyedRecord{
			Key: e.key, Hash: e.hash, ElapsedNs: int64(e.elapsed), Revision: e.revision, Position: e.position, Result: e.cached.record(),
			ClientRole: e.share == clientShare,
		}}})
	}

	event := &fsmpb.Record_Event{Event: &fsmpb.EventRecord{}}
	rec = &fsmpb.Record{Record: event}
	for e := range v.RetainedEvents(EventID{}) {
		e.fill(event.Event)
		put(rec)
	}
	ledger := &fsmpb.Record_Ledger{Ledger: &fsmpb.LedgerRecord{}}
	rec = &fsmpb.Record{Record: ledger}
	for e := range v.ledger.all() {
		e.fill(ledger.Ledger)
		put(rec)
	}
	v.writeGroups(put)
	for _, c := range v.checkpoints.Scan {
		put(&fsmpb.Record{Record: &fsmpb.Record_Checkpoint{Checkpoint: c.record()}})
	}
	for key, m := range v.pauses.Scan {
		put(&fsmpb.Record{Record: &fsmpb.Record_Pause{Pause: &fsmpb.PauseRecord{Key: key, Mark: m.record()}}})
	}
}

func (c *cluster) record() *fsmpb.ClusterRecord {
	var rivals []*fsmpb.RivalRecord
	for _, r := range c.rivals {
		rivals = append(rivals, &fsmpb.RivalRecord{ClusterId: r.id, TokenFloor: r.floor})
	}
	return &fsmpb.ClusterRecord{
		ClusterId:       c.id,
		Generation:      c.generation,
		Version:         c.version,
		TokenCounter:    c.counter,
		Revision:        c.revision,
		MaxSessionTtlMs: c.maxTTL.Milliseconds(),
		LeaderId:        c.leaderID,
		LeaderTerm:      c.leaderTerm,
		LastStamp:       c.lastStamp,
		ElapsedNs:       int64(c.elapsed),
		DroppedRevision: c.dropped.Revision,
		DroppedPosition: c.dropped.Position,
		GrantBarMs:      c.grantBar.Milliseconds(),
		GrantBarReason:  c.barReason,
		Rivals:          rivals,
		CrashSearch:     c.search.record(),
	}
}

func clusterOf(r *fsmpb.ClusterRecord) cluster {
	var rivals []rival
	for _, x := range r.Rivals {
		rivals = append(rivals, rival{x.ClusterId, x.TokenFloor})
	}
	return cluster{
		id:         r.ClusterId,
		generation: r.Generation,
		version:    r.Version,
		counter:    r.TokenCounter,
		revision:   r.Revision,
		maxTTL:     milliseconds(r.MaxSessionTtlMs),
		leaderID:   r.LeaderId,
		leaderTerm: r.LeaderTerm,
		lastStamp:  r.LastStamp,
		elapsed:    time.Duration(r.ElapsedNs),
		dropped:    EventID{r.DroppedRevision, r.DroppedPosition},
		grantBar:   milliseconds(r.GrantBarMs),
		barReason:  r.GrantBarReason,
		rivals:     rivals,
		search:     searchOf(r.CrashSearch),
	}
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

func (s *Session) record() *fsmpb.SessionRecord {
	open := &OpenSession{
		SessionId:  s.ID,
		TtlMs:      s.TTL.Milliseconds(),
		Name:       s.Name,
		Boot:       s.Boot,
		Nonce:      s.Nonce,
		InstanceId: s.InstanceID,
		Zone:       s.Zone,
	}
	if s.Client {
		open.ViaNodeId = s.NodeID
	} else {
		open.NodeId = s.NodeID
	}
	for _, l := range s.Labels {
		open.Labels = append(open.Labels, &fsmpb.Label{Key: l.Key, Value: l.Value})
	}
	return &fsmpb.SessionRecord{
		Open:            open,
		OpenedRevision:  s.Revision,
		OpenedPosition:  s.Position,
		OpenedAt:        s.At,
		ChangedRevision: s.ChangedRevision,
		Drain:           s.Drain.record(),
		Cordon:          s.Cordon.record(),
		ClientRole:      s.share == clientShare,
	}
}

func sessionOf(r *fsmpb.SessionRecord) *Session {
	return &Session{
		Opening:         openingOf(r.Open, shareOf(r.ClientRole), r.OpenedAt, r.OpenedRevision, r.OpenedPosition),
		ChangedRevision: r.ChangedRevision,
		Drain:           markOf(r.Drain),
		Cordon:          markOf(r.Cordon),
		ended:           endedLeases{after: r.ChangedRevision},
	}
}

func (m *Mark) record() *fsmpb.MarkRecord {
	if m == nil {
		return nil
	}
	return &fsmpb.MarkRecord{Revision: m.Revision, Reason: m.Reason, By: m.By, At: m.At, ExpiresInMs: m.ExpiresIn.Milliseconds()}
}

func markOf(r *fsmpb.MarkRecord) *Mark {
	if r == nil {
		return nil
	}
	return &Mark{Revision: r.Revision, Reason: r.Reason, By: r.By, At: r.At, ExpiresIn: milliseconds(r.ExpiresInMs)}
}

// Record returns the wire form of l, including its session ID and holder.
func (l *Lease) Record() *LeaseRecord {
	r := &LeaseRecord{}
	l.fill(r)
	return r
}

func (l *Lease) fill(r *LeaseRecord) {
	r.Key = l.Key
	r.Token = l.Token
	r.SessionId = l.SessionID
	r.Holder = l.Holder
	r.AcquiredAt = l.AcquiredAt
	r.AcquiredRevision = l.AcquiredRevision
	r.State = fsmpb.LeaseState(l.State)
	r.Successor = l.Note.To
	r.LockDelayMs = l.LockDelay.Milliseconds()
	r.MinHoldMs = uint32(l.MinHold.Milliseconds())
	r.HoldLeftMs = l.holdLeftMs
	r.ChangedRevision = l.ChangedRevision
	r.By = l.Note.By
	r.Reason = l.Note.Reason
	r.InstanceId = l.Who.InstanceID
	r.NodeId = l.Who.NodeID
	r.Name = l.Who.Name
	r.Asks = l.refs
	r.Group = l.Group
	r.Stuck = l.Stuck.record()
	r.Runs = l.runs.record()
	r.ClientRole = l.share == clientShare
	r.Limit = uint32(l.limit)
	r.DeletedSequence = l.DeletedSequence
	r.EndsCheckpoint = l.endsCheckpoint
}

// LeaseOf is the inverse of [Lease.Record].
func LeaseOf(r *LeaseRecord) *Lease {
	return &Lease{
		Key:              r.GetKey(),
		Token:            r.GetToken(),
		SessionID:        r.GetSessionId(),
		Holder:           r.GetHolder(),
		Who:              &Identity{InstanceID: r.GetInstanceId(), NodeID: r.GetNodeId(), Name: r.GetName()},
		State:            LeaseState(r.GetState()),
		AcquiredAt:       r.GetAcquiredAt(),
		AcquiredRevision: r.GetAcquiredRevision(),
		ChangedRevision:  r.GetChangedRevision(),
		LockDelay:        milliseconds(r.GetLockDelayMs()),
		MinHold:          milliseconds(int64(r.GetMinHoldMs())),
		holdLeftMs:       r.GetHoldLeftMs(),
		Note:             noteOf(r.GetBy(), r.GetReason(), r.GetSuccessor()),
		Group:            r.GetGroup(),
		Stuck:            stuckOf(r.GetStuck()),
		DeletedSequence:  r.GetDeletedSequence(),
		endsCheckpoint:   r.GetEndsCheckpoint(),
		refs:             r.GetAsks(),
		runs:             runTimesOf(r.GetRuns()),
		share:            shareOf(r.GetClientRole()),
		limit:            uint16(r.GetLimit()),
	}
}

func (w *Waiter) record() *fsmpb.WaiterRecord {
	return &fsmpb.WaiterRecord{
		Key:         w.Key,
		SessionId:   w.SessionID,
		Holder:      w.Holder,
		LockDelayMs: w.LockDelay.Milliseconds(),
		MinHoldMs:   w.minHoldMs,
		Revision:    w.Revision,
		Position:    w.Position,
		Asks:        w.refs,
		ClientRole:  w.share == clientShare,
		Limit:       uint32(w.limit),
		PassedOver:  w.passedOver,
	}
}

func waiterOf(r *fsmpb.WaiterRecord) *Waiter {
	return &Waiter{
		Key:       r.Key,
		SessionID: r.SessionId,
		Holder:    r.Holder,
		LockDelay: milliseconds(r.LockDelayMs),
		minHoldMs: r.MinHoldMs,
		Revision:  r.Revision,
		Position:  r.Position,
		refs:      r.Asks,
		limit:     uint16(r.Limit),
		share:     shareOf(r.ClientRole),

		passedOver: r.PassedOver,
	}
}

func (m *cachedResult) record() *fsmpb.SeqResult {
	return &fsmpb.SeqResult{
		Seq:            m.seq,
		Result:         m.result,
		AcquireKey:     m.acquired.key,
		AcquireSession: m.acquired.session,
		AcquireHolder:  m.acquired.holder,
	}
}

func cachedResultOf(r *fsmpb.SeqResult) cachedResult {
	return cachedResult{
		seq:      r.GetSeq(),
		result:   r.GetResult(),
		acquired: claim{r.GetAcquireKey(), r.GetAcquireSession(), r.GetAcquireHolder()},
	}
}

func (e *Event) fill(r *fsmpb.EventRecord) {
	r.Revision = e.ID.Revision
	r.Position = e.ID.Position
	r.Type = uint32(e.Type)
	r.Key = e.Key
	r.Token = e.Token
	r.InstanceId = e.Who.InstanceID
	r.NodeId = e.Who.NodeID
	r.Name = e.Who.Name
	r.EndReason = fsmpb.EndReason(e.EndReason)
	r.By = e.Note.By
	r.Reason = e.Note.Reason
	r.To = e.Note.To
	r.At = e.At
	r.Number = e.Note.Number
	r.Worker = e.Worker.record()
	r.Declared = e.declared
}

func eventOf(r *fsmpb.EventRecord, who *Identity) Event {
	note := noteOf(r.By, r.Reason, r.To)
	if r.Number != 0 {
		note = &Note{By: r.By, Reason: r.Reason, To: r.To, Number: r.Number}
	}
	return Event{
		ID:        EventID{r.Revision, r.Position},
		At:        r.At,
		Key:       r.Key,
		Token:     r.Token,
		Who:       who,
		Note:      note,
		Type:      EventType(r.Type),
		EndReason: EndReason(r.EndReason),
		Worker:    workerNoteOf(r.Worker),
		declared:  r.Declared,
	}
}

func (e *LedgerEntry) fill(r *fsmpb.LedgerRecord) {
	r.Key = e.Key
	r.Token = e.Token
	r.InstanceId = e.Who.InstanceID
	r.NodeId = e.Who.NodeID
	r.Name = e.Who.Name
	r.GrantedAt = e.GrantedAt
	r.GrantedRevision = e.GrantedRevision
	r.EndedAt = e.EndedAt
	r.EndedRevision = e.EndedRevision
	r.EndReason = fsmpb.EndReason(e.EndReason)
	r.By = e.Note.By
	r.Reason = e.Note.Reason
	r.To = e.Note.To
	r.Runs = e.runs.record()
	r.Class = uint32(e.class)
	r.Purpose = 0
	if !e.unstored {
		r.Purpose = uint32(e.purpose)
	}
}

func ledgerOf(r *fsmpb.LedgerRecord, who *Identity) LedgerEntry {
	return LedgerEntry{
		Key:             r.Key,
		Token:           r.Token,
		Who:             who,
		GrantedAt:       r.GrantedAt,
		GrantedRevision: r.GrantedRevision,
		EndedAt:         r.EndedAt,
		EndedRevision:   r.EndedRevision,
		EndReason:       EndReason(r.EndReason),
		Note:            noteOf(r.By, r.Reason, r.To),
		class:           grantClass(r.Class),
		purpose:         purpose(r.Purpose),
		runs:            runTimesOf(r.Runs),
	}
}
