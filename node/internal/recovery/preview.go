package recovery

import (
	"bytes"
	"sync"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
)

// Preview computes the state that a running node will have if its whole log commits. After a
// restart, raft applies nothing beyond the snapshot until there is a leader. The zero value is
// ready, and safe for concurrent use.
type Preview struct {
	mu             sync.Mutex
	revision, last uint64 // from which view was computed
	view           *fsm.View
}

// Of returns applied with the rest of log applied to it.
func (p *Preview) Of(applied *fsm.View, log *raftstore.Store) (*fsm.View, error) {
	first, last, err := log.DurableRange()
	if err != nil || last <= applied.Revision() {
		return applied, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.view != nil && p.revision == applied.Revision() && p.last == last {
		return p.view, nil
	}
	r := &replica{state: fsm.NewState(), index: max(applied.Revision()+1, first) - 1}
	if applied.Revision() > 0 {
		var b bytes.Buffer
		if err := applied.Snapshot(&b); err != nil {
			return nil, err
		}
		if r.state, err = fsm.ReadSnapshot(&b); err != nil {
			return nil, err
		}
	}
	if err := r.replay(last, durableEntries(log)); err != nil {
		return nil, err
	}
	p.revision, p.last, p.view = applied.Revision(), last, r.state.View()
	return p.view, nil
}

// Release frees the cached state.
func (p *Preview) Release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.view = nil
}
