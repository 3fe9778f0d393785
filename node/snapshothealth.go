package node

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/syncutil"
)

// snapshotHealth is the outcome of the node's attempts to keep a snapshot on disk.
// Raft only logs their failures (hashicorp/raft#522).
type snapshotHealth struct {
	failures atomic.Uint64

	mu   sync.Mutex
	last error // of the last attempt
	lost error // the snapshot is gone and could not be replaced
}

// record notes the outcome of an attempt and returns it.
func (h *snapshotHealth) record(err error) error {
	if err != nil {
		h.failures.Add(1)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last = err
	return err
}

func (h *snapshotHealth) warnings() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		return nil
	}
	return []string{fmt.Sprintf("snapshot failed, so the raft log keeps growing: %v", h.last)}
}

func (h *snapshotHealth) setLost(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lost = err
}

func (h *snapshotHealth) lostErr() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lost
}

// watchSnapshots replaces a snapshot that has been removed. Without it the node
// could neither restart nor bring a follower up to date.
func (n *Node) watchSnapshots(ctx context.Context) error {
	for syncutil.Sleep(ctx, folderLook) == nil {
		err := n.raft.snaps.check()
		if err != nil {
			n.log.Warn("snapshot is missing; taking a new one", "err", n.snapshots.record(err))
			err = n.raft.snapshot(ctx)
		}
		if err != nil {
			err = fmt.Errorf("snapshot is missing and cannot be replaced: %w; make %s a writable directory", err, n.raft.snaps.dir)
		}
		n.snapshots.setLost(err)
		if _, leads := n.raft.leading(); leads && err != nil && ctx.Err() == nil {
			_ = n.raft.transfer(ctx, "") // tried again after the next check
		}
	}
	return nil
}

// snapshot takes a snapshot now.
func (h *raftHost) snapshot(ctx context.Context) error {
	run := h.run.Load()
	if run == nil {
		return raft.ErrRaftShutdown
	}
	done := make(chan error, 1)
	go func() { done <- run.wait(ctx, run.raft.Snapshot()) }() // Snapshot blocks while another is written
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
