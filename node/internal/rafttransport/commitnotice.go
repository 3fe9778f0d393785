package rafttransport

import (
	"sync"

	"github.com/hashicorp/raft"
)

// WakeNotifier makes NotifyCommits check for due notices. It never blocks.
func (t *Transport) WakeNotifier() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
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
	for id, k := range t.progress {
		if k.noticeInFlight || k.index < commit || k.sentCommit >= commit {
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
