package raftstore

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// SnapshotHealth records the outcome of the node's attempts to keep a snapshot on disk. Raft
// only logs these failures (hashicorp/raft#522).
type SnapshotHealth struct {
	Failures atomic.Uint64

	mu   sync.Mutex
	last error // result of the last attempt
	lost error // the snapshot is gone and could not be replaced
}

// Record records the outcome of an attempt and returns err.
func (h *SnapshotHealth) Record(err error) error {
	if err != nil {
		h.Failures.Add(1)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last = err
	return err
}

// Warnings returns a warning if the last attempt failed.
func (h *SnapshotHealth) Warnings() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		return nil
	}
	return []string{fmt.Sprintf("snapshot failed, so the raft log keeps growing: %v", h.last)}
}

// SetLost records why a missing snapshot could not be replaced. A nil err clears the record.
func (h *SnapshotHealth) SetLost(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lost = err
}

// LostErr returns the error last passed to SetLost.
func (h *SnapshotHealth) LostErr() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lost
}
