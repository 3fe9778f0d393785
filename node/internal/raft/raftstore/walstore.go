package raftstore

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// walStore is the log on disk. New entries go to the WAL and are moved to bolt in batches.
// Appends are sequential. A deletion of older entries may run concurrently with them.
type walStore struct {
	bolt        boltLog
	wal         *wal
	onMoveError func(error) // called when a background move fails; must not block

	writing sync.Mutex // held while appending to or resetting the WAL
	moving  sync.Mutex // held during a move; lock order: writing, then moving

	mu      sync.Mutex
	pending []*raft.Log // consecutive entries that are in the WAL and may not be in bolt
	bytes   int         // size of the pending entries' data
	busy    bool        // a background move is running or about to start
	moves   sync.WaitGroup
}

// boltLog is the subset of the bolt store that holds log entries.
type boltLog interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	GetLog(index uint64, log *raft.Log) error
	StoreLogs(logs []*raft.Log) error
	DeleteRange(from, to uint64) error
}

// A background move to bolt starts when the pending entries reach either limit.
const (
	moveLogs  = 256
	moveBytes = 512 << 10
)

// newWALStore moves logs, the entries that were read from w, to bolt and resets w. Bolt may
// already have some of them.
func newWALStore(bolt boltLog, w *wal, logs []*raft.Log, onMoveError func(error)) (*walStore, error) {
	s := &walStore{bolt: bolt, wal: w, onMoveError: onMoveError, pending: logs}
	if err := s.movePending(); err != nil {
		return nil, err
	}
	return s, w.reset() // even without entries, because there may be a torn frame
}

// append makes logs durable: in the WAL or, if they are larger than the WAL, in bolt.
func (s *walStore) append(logs []*raft.Log) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.gapBefore(logs) {
		if err := s.checkpoint(); err != nil {
			return err
		}
	}
	err := s.wal.append(logs)
	if errors.Is(err, errWALFull) {
		if err := s.checkpoint(); err != nil {
			return err
		}
		err = s.wal.append(logs)
	}
	if errors.Is(err, errWALTooSmall) {
		if err := s.checkpoint(); err != nil {
			return err
		}
		return s.bolt.StoreLogs(logs)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = append(s.pending, logs...)
	for _, l := range logs {
		s.bytes += len(l.Data)
	}
	if !s.busy && (len(s.pending) >= moveLogs || s.bytes >= moveBytes) {
		s.busy = true
		s.moves.Go(s.move)
	}
	return nil
}

// gapBefore reports whether logs do not directly follow the pending entries, as happens after
// a snapshot from the leader.
func (s *walStore) gapBefore(logs []*raft.Log) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.pending)
	return n > 0 && len(logs) > 0 && logs[0].Index != s.pending[n-1].Index+1
}

// move copies the pending entries to bolt in the background. Their frames stay in the WAL
// until it is reset, because storing the same entries twice is harmless.
func (s *walStore) move() {
	err := s.movePending()
	s.mu.Lock()
	s.busy = false
	s.mu.Unlock()
	if err != nil {
		s.onMoveError(err)
	}
}

func (s *walStore) movePending() error {
	s.moving.Lock()
	defer s.moving.Unlock()
	s.mu.Lock()
	logs := s.pending
	s.mu.Unlock()
	if len(logs) == 0 {
		return nil
	}
	if err := s.bolt.StoreLogs(logs); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = append([]*raft.Log(nil), s.pending[len(logs):]...)
	s.bytes = 0
	for _, l := range s.pending {
		s.bytes += len(l.Data)
	}
	return nil
}

// checkpoint moves all pending entries to bolt and then resets the WAL. The caller must hold
// s.writing.
func (s *walStore) checkpoint() error {
	if err := s.movePending(); err != nil || s.wal.empty() {
		return err
	}
	return s.wal.reset()
}

// deleteRange deletes entries. It empties the WAL first, or the next start would restore them
// from there.
func (s *walStore) deleteRange(from, to uint64) error {
	s.writing.Lock()
	err := s.checkpoint()
	s.writing.Unlock()
	if err != nil {
		return err
	}
	return s.bolt.DeleteRange(from, to)
}

func (s *walStore) get(index uint64, log *raft.Log) error {
	s.mu.Lock()
	if n := uint64(len(s.pending)); n > 0 && index >= s.pending[0].Index && index < s.pending[0].Index+n {
		*log = *s.pending[index-s.pending[0].Index]
		s.mu.Unlock()
		return nil
	}
	s.mu.Unlock()
	return s.bolt.GetLog(index, log)
}

// first returns the oldest index, or 0 if the log is empty.
func (s *walStore) first() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first, err := s.bolt.FirstIndex()
	if err == nil && first == 0 && len(s.pending) > 0 {
		first = s.pending[0].Index
	}
	return first, err
}

// last returns the newest index, or 0 if the log is empty.
func (s *walStore) last() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.pending); n > 0 {
		return s.pending[n-1].Index, nil
	}
	return s.bolt.LastIndex()
}

// close waits for a running move. Pending entries stay in the WAL.
func (s *walStore) close() error {
	s.moves.Wait()
	return s.wal.file.Close()
}
