package raftstore

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// walStore is the log on disk: the newest entries in the journal, from which they
// are moved to bolt many at a time. Appends come one after the other; a
// deletion may come beside them, for entries that are older.
type walStore struct {
	bolt        boltLog
	wal         *wal
	onMoveError func(error) // told of a move that failed; must not block

	writing sync.Mutex // held by an append and by what empties the journal
	moving  sync.Mutex // held by a move; taken after writing

	mu      sync.Mutex
	pending []*raft.Log // in the journal, perhaps not in bolt; consecutive
	bytes   int         // of their data
	busy    bool        // a move is under way or about to be
	moves   sync.WaitGroup
}

// boltLog is the part of the bolt store that keeps entries.
type boltLog interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	GetLog(index uint64, log *raft.Log) error
	StoreLogs(logs []*raft.Log) error
	DeleteRange(from, to uint64) error
}

// What is in the journal is moved to bolt when it is one of these.
const (
	moveLogs  = 256
	moveBytes = 512 << 10
)

// newWALStore moves the entries of the journal, as they were read from it, to
// bolt. They may be there already.
func newWALStore(bolt boltLog, w *wal, logs []*raft.Log, onMoveError func(error)) (*walStore, error) {
	s := &walStore{bolt: bolt, wal: w, onMoveError: onMoveError, pending: logs}
	if err := s.movePending(); err != nil {
		return nil, err
	}
	return s, w.reset() // even after a torn frame alone
}

// append makes logs durable.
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

// gapBefore tells whether logs don't follow on what is fresh, as after a
// snapshot from the leader.
func (s *walStore) gapBefore(logs []*raft.Log) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.pending)
	return n > 0 && len(logs) > 0 && logs[0].Index != s.pending[n-1].Index+1
}

// move brings to bolt what is fresh now. The frames stay in the journal until
// it is emptied: the same entries twice do no harm.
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

// checkpoint brings all to bolt and then empties the journal; writing is held.
func (s *walStore) checkpoint() error {
	if err := s.movePending(); err != nil || s.wal.empty() {
		return err
	}
	return s.wal.reset()
}

// deleteRange deletes entries. The journal is emptied first, or a start would
// bring them back.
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

// first returns the oldest index, 0 if there is none.
func (s *walStore) first() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first, err := s.bolt.FirstIndex()
	if err == nil && first == 0 && len(s.pending) > 0 {
		first = s.pending[0].Index
	}
	return first, err
}

// last returns the newest index, 0 if there is none.
func (s *walStore) last() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.pending); n > 0 {
		return s.pending[n-1].Index, nil
	}
	return s.bolt.LastIndex()
}

// close waits for a move that is under way. What is fresh stays in the journal.
func (s *walStore) close() error {
	s.moves.Wait()
	return s.wal.file.Close()
}
