package node

import (
	"context"

	"github.com/miwnode/miwnode/fsm"
)

// Read returns the local replica once it is as fresh as asked.
//
// A replica is loaded once it has caught up with a leader since the node started.
// Before that it may be empty, or older than what the node served before the
// restart, and a Local read fails with fsm.ErrNotReady. So does every read of a
// node that has failed.
func (n *Node) Read(ctx context.Context, c Consistency) (*fsm.View, Freshness, error) {
	n.life.mu.Lock()
	failure := n.life.failure
	n.life.mu.Unlock()
	if failure != nil {
		return nil, Freshness{}, errNotServing(failure)
	}
	if err := n.leaderMismatch(); err != nil {
		return nil, Freshness{}, err
	}
	if c == Local {
		if err := n.awaitLoaded(ctx); err != nil {
			return nil, Freshness{}, err
		}
	}
	view, fresh, err := n.lease.reader.read(ctx, c)
	return view, fresh, n.unled(err)
}

// awaitLoaded returns nil if the replica is loaded. While a leader is known it
// waits briefly, so that a read right after the node's first write succeeds.
func (n *Node) awaitLoaded(ctx context.Context) error {
	r := n.lease.reader
	if r.age(n.View()) >= 0 {
		return nil
	}
	leader := n.raft.Leader()
	if leader == "" {
		return n.noLeaderError(fsm.CodeNotReady, "the replica is not loaded yet: ")
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	if n.Barrier(ctx) != nil {
		return fsm.Errorf(fsm.CodeNotReady, "the replica is not loaded yet: it is catching up with leader %s", leader)
	}
	return nil
}
