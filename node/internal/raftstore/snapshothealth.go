package raftstore

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// SnapshotHealth is the outcome of the node's attempts to keep a snapshot on disk.
// Raft only logs their failures (hashicorp/raft#522).
type SnapshotHealth struct {
	Failures atomic.Uint64

	mu   sync.Mutex
	last error // of the last attempt
	lost error // the snapshot is gone and could not be replaced
}

// Record notes the outcome of an attempt and returns it.
func (h *SnapshotHealth) Record(err error) error {
	if err != nil {
		h.Failures.Add(1)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last = err
	return err
}

func (h *SnapshotHealth) Warnings() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		return nil
	}
	return []string{fmt.Sprintf("snapshot failed, so the raft log keeps growing: %v", h.last)}
}

func (h *SnapshotHealth) SetLost(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lost = err
}

func (h *SnapshotHealth) LostErr() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lost
}
