package rafttransport

import (
	"sync"

	"github.com/hashicorp/raft"
)

// WakeNotifier has the nudger look again. It never blocks.
func (t *Transport) WakeNotifier() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// NotifyCommits tells peers of new commit indexes until stopped.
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
	}
}

// commitNotice is one empty append.
type commitNotice struct {
	addr raft.ServerAddress
	q    *raft.AppendEntriesRequest
}

// due lists the peers that have reached the commit index and were not told.
// The order of the three readings is what makes it safe: the index was
// committed before, or in, a reign that still lasts and is the one in which
// the peers acknowledged.
func (t *Transport) dueNotices() map[raft.ServerID]commitNotice {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.raft == nil {
		return nil
	}
	commit := t.raft.CommitIndex()
	if t.raft.State() != raft.Leader || t.raft.CurrentTerm() != t.term {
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
	_ = t.NetworkTransport.AppendEntries(id, n.addr, n.q, &r) // lost: the next append tells
	t.mu.Lock()
	if k := t.progress[id]; k != nil && t.term == n.q.Term {
		k.noticeInFlight = false
	}
	t.mu.Unlock()
	t.WakeNotifier()
}
