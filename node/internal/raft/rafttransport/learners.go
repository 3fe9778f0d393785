package rafttransport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

const (
	// batchesPerTimeout is how many batches a leader sends to all idle learners together in one
	// raft timeout. With more learners than that, each gets one batch per timeout.
	batchesPerTimeout = 50
	// maxBatchEntries limits the entries that are added to a delayed request.
	maxBatchEntries = 1024
)

// learnerHeartbeatInterval returns the time between two heartbeats to subscribed learners.
func learnerHeartbeatInterval(timeout time.Duration) time.Duration { return timeout * 3 / 5 }

// subscription is the state of a learner that gets its entries in batches, for one term and one
// boot of the learner. Transport.mu guards it.
type subscription struct {
	term, boot uint64
	changed    <-chan struct{} // receives when one of the learner's topics has changed
	unwatch    func()
	wake       chan struct{} // capacity 1; wakes awaitBatch
	ended      chan struct{}

	requests int       // the learner's requests in progress on this node
	wanted   uint64    // it gets entries at once until it has acknowledged this commit index
	turn     time.Time // when its next batch is due; zero if it has none
	delayed  bool      // a request is waiting in awaitBatch
}

func (s *subscription) notify() {
	syncutil.Notify(s.wake)
}

// satisfiedBy reports whether the learner's progress, which may be nil, has reached s.wanted.
func (s *subscription) satisfiedBy(k *peerProgress) bool {
	return k != nil && k.ackedCommit >= s.wanted
}

// Subscribe makes the leader of term replicate to a learner in batches, except when changed
// receives a value. It replaces the learner's previous subscription. unwatch is called when
// changed is no longer used.
func (t *Transport) Subscribe(peer protocol.Sender, term uint64, changed <-chan struct{}, unwatch func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := raft.ServerID(peer.NodeID)
	s := t.subscribed[id]
	if s != nil && s.term == term && s.boot == peer.Boot {
		s.unwatch()
	} else {
		t.unsubscribe(id)
		s = &subscription{term: term, boot: peer.Boot, wake: make(chan struct{}, 1), ended: make(chan struct{})}
		t.subscribed[id] = s
	}
	// The topics may have changed before the watch began.
	s.changed, s.unwatch, s.wanted = changed, unwatch, t.raft.CommitIndex()
	s.notify()
}

// Unsubscribe makes the leader replicate to a peer at once, as to a voter.
func (t *Transport) Unsubscribe(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unsubscribe(raft.ServerID(id))
}

func (t *Transport) unsubscribe(id raft.ServerID) {
	if s := t.subscribed[id]; s != nil {
		delete(t.subscribed, id)
		s.unwatch()
		close(s.ended)
	}
}

// subscriptionOf returns the peer's subscription, or nil. It ends one that is no longer valid.
// t.mu must be held.
func (t *Transport) subscriptionOf(id raft.ServerID, term uint64) *subscription {
	s := t.subscribed[id]
	if s == nil || s.term != term {
		return nil
	}
	if t.raft.State() != raft.Leader || t.raft.CurrentTerm() != term || !protocol.IsLearner(t.raft.GetConfiguration().Configuration().Servers, string(id)) {
		t.unsubscribe(id)
		return nil
	}
	return s
}

// Serve suspends batching for a peer while this node handles one of its requests. After done,
// the peer also gets everything that is committed by then, which the response may refer to.
// That includes a deferred commit notice.
func (t *Transport) Serve(peer protocol.Sender) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := raft.ServerID(peer.NodeID)
	if s := t.subscribed[id]; s != nil && s.boot < peer.Boot { // it has restarted, and knows no commit index
		t.unsubscribe(id)
	}
	t.endStreak(id)
	counted := t.subscribed[id]
	if counted != nil {
		if counted.requests++; t.behind(id) {
			counted.notify()
		}
	}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.endStreak(id)
		if counted != nil {
			counted.requests--
		}
		if s := t.subscribed[id]; s != nil { // it may have subscribed during the request
			if s.wanted = t.raft.CommitIndex(); t.behind(id) {
				s.notify()
			}
		}
	}
}

// Flush suspends batching for all learners until done is called, and then sends them everything
// that is committed.
func (t *Transport) Flush() (done func()) {
	t.addFlushes(1)
	return func() { t.addFlushes(-1) }
}

func (t *Transport) addFlushes(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.flushes += n
	for _, s := range t.subscribed {
		s.wanted = t.raft.CommitIndex()
		s.notify()
	}
}

// Delayed reports whether the peer has acknowledged all that it was sent, and lacks only entries
// that this node is holding back for its next batch.
func (t *Transport) Delayed(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, k := t.subscribed[raft.ServerID(id)], t.progress[raft.ServerID(id)]
	return s != nil && s.delayed && s.satisfiedBy(k)
}

// behind reports whether the peer lacks an entry or the commit index. t.mu must be held.
func (t *Transport) behind(id raft.ServerID) bool {
	k := t.progress[id]
	if k == nil || k.index < t.raft.LastIndex() {
		return true
	}
	return k.ackedCommit < t.raft.CommitIndex() && !k.noticeInFlight
}

// awaitBatch delays a request to a subscribed learner until its batch is due, and then adds the
// entries that have been committed meanwhile. An empty request waits until there is something to
// send, which saves raft's periodic empty appends.
func (t *Transport) awaitBatch(id raft.ServerID, q *raft.AppendEntriesRequest) error {
	for waited := false; ; waited = true {
		t.mu.Lock()
		s := t.subscriptionOf(id, q.Term)
		if s == nil {
			t.mu.Unlock()
			return nil
		}
		advanced := t.advances.Wait()
		wait, due := t.nextBatch(id, s, len(q.Entries) > 0)
		s.delayed = !due
		changed := s.changed
		t.mu.Unlock()
		if due {
			if waited {
				t.extend(q)
			}
			return nil
		}
		var turn <-chan time.Time
		if wait > 0 {
			turn, advanced = time.After(wait), nil
		}
		select {
		case <-changed:
			t.mu.Lock()
			s.wanted = t.raft.CommitIndex()
			t.mu.Unlock()
		case <-turn:
		case <-advanced:
		case <-s.wake:
		case <-s.ended:
		case <-t.closing:
			return raft.ErrTransportShutdown
		}
	}
}

// nextBatch reports whether a request to the learner is due. If not, wait is the time until the
// learner's turn, or 0 if there is nothing to send. The learners take turns at even intervals; see
// batchesPerTimeout. t.mu must be held.
func (t *Transport) nextBatch(id raft.ServerID, s *subscription, hasEntries bool) (wait time.Duration, due bool) {
	if !hasEntries && !t.behind(id) {
		return 0, false
	}
	batchingSuspended := s.requests > 0 || t.flushes > 0
	if !s.satisfiedBy(t.progress[id]) || batchingSuspended {
		return 0, true
	}
	now := time.Now()
	if s.turn.IsZero() {
		if s.turn = t.nextTurn; s.turn.Before(now) {
			s.turn = now
		}
		t.nextTurn = s.turn.Add(t.timeout / time.Duration(max(batchesPerTimeout, len(t.subscribed))))
	}
	if wait = s.turn.Sub(now); wait > 0 {
		return wait, false
	}
	s.turn, s.wanted = time.Time{}, t.raft.CommitIndex()
	return 0, true
}

// extend adds the committed entries to a delayed request, so that the learner can apply them all
// without a commit notice. Raft continues after the last entry in the request. As for raft's own
// requests, checkTerm later proves that the log and the commit index were this term's.
func (t *Transport) extend(q *raft.AppendEntriesRequest) {
	q.LeaderCommitIndex = t.raft.CommitIndex()
	next := q.PrevLogEntry + uint64(len(q.Entries)) + 1
	last := min(q.LeaderCommitIndex, q.PrevLogEntry+maxBatchEntries)
	for size := 0; next <= last && size < maxAppendBytes; next++ {
		entry := new(raft.Log)
		if t.logs.GetLog(next, entry) != nil {
			return // compacted; raft will send a snapshot
		}
		q.Entries = append(q.Entries, entry)
		size += len(entry.Data)
	}
}

// awaitHeartbeat reports whether the peer is a subscribed learner and its next heartbeat is due.
// Heartbeats to all of them are due at the same instants, so that an idle leader wakes once
// instead of once for each.
func (t *Transport) awaitHeartbeat(id raft.ServerID, term uint64) bool {
	t.mu.Lock()
	s := t.subscriptionOf(id, term)
	if s != nil && s.turn.IsZero() && t.behind(id) {
		s.notify() // nothing announces the commit of an entry that is not a command
	}
	t.mu.Unlock()
	if s == nil {
		return false
	}
	interval := learnerHeartbeatInterval(t.timeout)
	select {
	case <-time.After(interval - time.Since(t.opened)%interval):
		return true
	case <-s.ended:
	case <-t.closing:
	}
	return false
}
