package rafttransport

import (
	"sync"

	"github.com/hashicorp/raft"
)

// WakeNotifier has the nudger look again. It never blocks.
func (p *Transport) WakeNotifier() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// NotifyCommits tells peers of new commit indexes until stopped.
func (p *Transport) NotifyCommits(stopped <-chan struct{}) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-p.wake:
		case <-stopped:
			return
		}
		for id, q := range p.due() {
			wg.Go(func() { p.tell(id, q) })
		}
	}
}

// nudgeTo is one empty append.
type nudgeTo struct {
	addr raft.ServerAddress
	q    *raft.AppendEntriesRequest
}

// due lists the peers that have reached the commit index and were not told.
// The order of the three readings is what makes it safe: the index was
// committed before, or in, a reign that still lasts and is the one in which
// the peers acknowledged.
func (p *Transport) due() map[raft.ServerID]nudgeTo {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.raft == nil {
		return nil
	}
	commit := p.raft.CommitIndex()
	if p.raft.State() != raft.Leader || p.raft.CurrentTerm() != p.term {
		return nil
	}
	var due map[raft.ServerID]nudgeTo
	for id, k := range p.known {
		if k.busy || k.index < commit || k.told >= commit {
			continue
		}
		k.told, k.busy = commit, true
		if due == nil {
			due = make(map[raft.ServerID]nudgeTo, len(p.known))
		}
		due[id] = nudgeTo{k.addr, &raft.AppendEntriesRequest{
			RPCHeader: k.header, Term: p.term, PrevLogEntry: k.index, PrevLogTerm: k.indexTerm, LeaderCommitIndex: commit,
		}}
	}
	return due
}

func (p *Transport) tell(id raft.ServerID, n nudgeTo) {
	var r raft.AppendEntriesResponse
	_ = p.NetworkTransport.AppendEntries(id, n.addr, n.q, &r) // lost: the next append tells
	p.mu.Lock()
	if k := p.known[id]; k != nil && p.term == n.q.Term {
		k.busy = false
	}
	p.mu.Unlock()
	p.WakeNotifier()
}
