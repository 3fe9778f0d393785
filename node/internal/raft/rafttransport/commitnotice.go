package rafttransport

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// After minStreak appends in close succession, the next one will probably carry the commit index
// soon. A peer that has asked for nothing meanwhile gets its notice only if no append follows
// within noticeDelay. That halves the requests of a leader whose own callers do all the writing.
const (
	minStreak   = 16
	noticeDelay = 4 * time.Millisecond
)

// extendStreak records that the peer has acknowledged new entries. t.mu must be held.
func (t *Transport) extendStreak(id raft.ServerID, k *peerProgress) {
	now := time.Now()
	switch {
	case t.subscribed[id] != nil: // a learner's next append may be held back
		k.streak = 0
	case !now.Before(k.streakEnd): // one slow fsync does not start the count again
		k.streak = max(0, k.streak-minStreak/4)
	}
	k.streak, k.streakEnd = min(k.streak+1, minStreak), now.Add(noticeDelay)
}

// endStreak stops deferring the peer's notices. t.mu must be held.
func (t *Transport) endStreak(id raft.ServerID) {
	if k := t.progress[id]; k != nil {
		if k.streak == minStreak {
			t.WakeNotifier()
		}
		k.streak = 0
	}
}

// wakeAfter calls WakeNotifier after d, in place of any earlier such call. t.mu must be held.
func (t *Transport) wakeAfter(d time.Duration) {
	if t.deferred == nil {
		t.deferred = time.AfterFunc(d, t.WakeNotifier)
	} else {
		t.deferred.Reset(d)
	}
}

// WakeNotifier makes NotifyCommits check for due notices. It never blocks.
func (t *Transport) WakeNotifier() {
	syncutil.Notify(t.wake)
}

// NotifyCommits sends new commit indexes to peers until stopped is closed.
func (t *Transport) NotifyCommits(stopped <-chan struct{}) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-t.wake:
		case <-stopped:
			return
		}
		for id, q := range t.dueNotices() {
			wg.Go(func() { t.sendNotice(id, q) })
		}
		t.advances.Send()
	}
}

// commitNotice is an empty append that carries the commit index to one peer.
type commitNotice struct {
	addr raft.ServerAddress
	q    *raft.AppendEntriesRequest
}

// dueNotices returns a notice for each peer whose log has reached the commit index but that
// has not been sent that index, and marks those notices as in flight.
//
// Safety depends on reading the commit index first, then the state, then the term. That order
// proves that the index was committed in or before a term that this node still leads, and that
// the peers acknowledged in that same term.
func (t *Transport) dueNotices() map[raft.ServerID]commitNotice {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.raft == nil {
		return nil
	}
	commit := t.raft.CommitIndex()
	if t.raft.State() != raft.Leader || t.raft.CurrentTerm() != t.term {
		for id, s := range t.subscribed {
			t.subscriptionOf(id, s.term) // ends it, unless it belongs to a term that has just begun
		}
		return nil
	}
	var due map[raft.ServerID]commitNotice
	soonest := noticeDelay
	for id, k := range t.progress {
		if k.noticeInFlight || k.index < commit || k.sentCommit >= commit {
			continue
		}
		if wait := time.Until(k.streakEnd); k.streak == minStreak && wait > 0 {
			soonest = min(soonest, wait)
			t.wakeAfter(soonest)
			continue
		}
		k.sentCommit, k.noticeInFlight = commit, true
		if due == nil {
			due = make(map[raft.ServerID]commitNotice, len(t.progress))
		}
		due[id] = commitNotice{k.addr, &raft.AppendEntriesRequest{
			RPCHeader: k.header, Term: t.term, PrevLogEntry: k.index, PrevLogTerm: k.indexTerm, LeaderCommitIndex: commit,
		}}
	}
	return due
}

func (t *Transport) sendNotice(id raft.ServerID, n commitNotice) {
	var r raft.AppendEntriesResponse
	err := t.NetworkTransport.AppendEntries(id, n.addr, n.q, &r) // if it is lost, the next append carries the index
	t.mu.Lock()
	if k := t.progress[id]; k != nil && t.term == n.q.Term {
		k.noticeInFlight = false
		if err == nil && r.Success {
			k.ackedCommit = max(k.ackedCommit, n.q.LeaderCommitIndex)
		}
	}
	t.mu.Unlock()
	t.WakeNotifier()
}
