package raftstore

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// Store is raft's log store and stable store, backed by a bolt file with a write-ahead log in
// front of it.
//
// Raft panics when it cannot save a term or read an entry, which would kill the process that
// embeds the node. Store instead exits the calling goroutine and stops the node. The first
// failure is permanent: nothing is written after it.
type Store struct {
	bolt    *raftboltdb.BoltStore
	disk    *walStore
	monitor *datadir.DiskMonitor
	hooks   *failpoint.Hooks
	fatal   func(error) // called with the first failure; must not block

	appender asyncAppender
	raft     atomic.Pointer[raft.Raft] // nil while raft is not running

	closed atomic.Bool

	voteTerm  uint64      // buffered by SetUint64 and saved by Set, both on raft's main goroutine
	termSaved atomic.Bool // this process has synced the term, which an earlier one may only have written

	mu  sync.Mutex
	err error
}

const (
	// WALFile is the name of the write-ahead log in the data directory.
	WALFile      = "journal"
	walIDKey     = "miw/journal" // bolt key that holds the ID of the WAL
	closeTimeout = 3 * time.Second
)

// The keys under which raft saves its term and vote.
const (
	TermKey          = "CurrentTerm"
	voteTermKey      = "LastVoteTerm"
	voteCandidateKey = "LastVoteCand"
)

var (
	_ raft.LogStore    = (*Store)(nil)
	_ raft.StableStore = (*Store)(nil)
)

// Open opens or creates the store in d. Set mustExist if the node is known to have state: a
// missing or empty bolt file is then reported as lost data instead of being initialized. fatal
// is called with the first storage failure and must not block.
func Open(d *datadir.Dir, mustExist bool, hooks *failpoint.Hooks, fatal func(error)) (s *Store, err error) {
	path := d.Path(datadir.RaftFile)
	if err := checkBolt(path); err != nil {
		// An interrupted first start may have left an empty file.
		if none := errors.Is(err, os.ErrNotExist) || errors.Is(err, errEmpty); !none || mustExist {
			return nil, logError(d, datadir.RaftFile, err, "this node's log is lost")
		}
	}
	defer func() {
		if r := recover(); r != nil {
			s, err = nil, &datadir.Error{Dir: d.Root, Kind: datadir.ErrDamaged, Text: fmt.Sprintf("%s: %v", datadir.RaftFile, r)}
		}
	}()
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{
		Timeout:         time.Second,
		FreelistType:    bbolt.FreelistMapType,
		NoFreelistSync:  true,
		InitialMmapSize: 64 << 20,
	}})
	if err != nil {
		err = fmt.Errorf("cannot open %s: %w", datadir.RaftFile, err) // its content has passed checkBolt
		return nil, cmp.Or[error](Unavailable(d, err), &datadir.Error{Dir: d.Root, Kind: datadir.ErrStorage, Text: err.Error()})
	}
	s = &Store{bolt: bolt, monitor: d.Monitor, hooks: hooks, fatal: fatal}
	s.appender.write = s.append
	w, logs, err := openOrCreateWAL(d, bolt, hooks)
	if err == nil {
		var to boltLog = bolt
		if hooks.Step != nil {
			to = failpointBolt{bolt, hooks}
		}
		s.disk, err = newWALStore(to, w, logs, func(err error) { _ = s.fail("move entries from the write-ahead log to bolt", err) })
	}
	if err != nil {
		return nil, errors.Join(logError(d, WALFile, err, "the newest entries of this node's log are lost"), bolt.Close())
	}
	return s, nil
}

// logError explains why a file of the log cannot be used. It reports the loss only if the content
// of the file is at fault.
func logError(d *datadir.Dir, file string, err error, loss string) error {
	err = fmt.Errorf("%s: %w", file, err)
	return cmp.Or[error](Unavailable(d, err), &datadir.Error{Dir: d.Root, Kind: datadir.ErrDamaged, Text: fmt.Sprintf(
		"%v; %s: remove the data directory and join again as a new node, but keep it if a newer release wrote it or the other voters have no quorum (see docs/recovery.md)", err, loss)})
}

// Unavailable returns the error to report if err, from reading the log, is no evidence of damage.
// Otherwise it returns nil.
func Unavailable(d *datadir.Dir, err error) error {
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return &datadir.Error{Dir: d.Root, Kind: datadir.ErrInUse, Text: datadir.RaftFile + " is locked by another process; stop it first"}
	case errors.Is(err, errWALFormat):
		return &datadir.Error{Dir: d.Root, Kind: datadir.ErrNewer, Text: err.Error()}
	}
	return d.AccessError(err)
}

// openOrCreateWAL opens the WAL that belongs to bolt and returns its entries. If bolt has no
// WAL ID yet, it creates the WAL, and records the ID only once the file is durable.
func openOrCreateWAL(d *datadir.Dir, bolt *raftboltdb.BoltStore, hooks *failpoint.Hooks) (*wal, []*raft.Log, error) {
	var id walID
	path := d.Path(WALFile)
	key := []byte(walIDKey)
	b, err := bolt.Get(key)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil, nil, err
	}
	none := err != nil
	flags := os.O_RDWR
	if none {
		flags |= os.O_CREATE | os.O_TRUNC
		_, _ = rand.Read(id[:])
	} else if len(b) != len(id) {
		return nil, nil, fmt.Errorf("its ID in %s has an invalid length (%d bytes)", datadir.RaftFile, len(b))
	} else {
		id = walID(b)
	}
	osFile, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, nil, err
	}
	size := cmp.Or(hooks.JournalBytes, walSize)
	var file walFile = dataFile{osFile}
	if none {
		err = createWAL(file, id, size)
		if err == nil {
			err = fsync.Dir(d.Root)
		}
		if err == nil {
			err = bolt.Set(key, id[:])
		}
	}
	if err != nil {
		return nil, nil, errors.Join(err, file.Close())
	}
	if hooks.Step != nil {
		file = &failpointWAL{walFile: file, hooks: hooks}
	}
	w, logs, err := openWAL(file, id, size)
	if err != nil {
		return nil, nil, errors.Join(err, file.Close())
	}
	return w, logs, nil
}

// Close closes the files. It does not move entries from the WAL to bolt. If a write is blocked
// in the kernel, Close fails after closeTimeout, and the caller must treat the files as still
// in use.
func (s *Store) Close() error {
	done := make(chan error, 1)
	go func() {
		s.appender.close()
		done <- errors.Join(s.disk.close(), s.bolt.Close())
	}()
	limit := time.NewTimer(closeTimeout)
	defer limit.Stop()
	select {
	case err := <-done:
		s.closed.Store(true)
		return err
	case <-limit.C:
		return fmt.Errorf("%w: timed out waiting for a blocked write", datadir.ErrStorage)
	}
}

// Closed reports whether Close finished in time, so that no write is in progress.
func (s *Store) Closed() bool { return s.closed.Load() }

// SetRaft records the raft instance that uses the store, or nil while none is running.
func (s *Store) SetRaft(r *raft.Raft) { s.raft.Store(r) }

// WaitDurable waits until the stored entries up to index are durable. It returns an error if
// the store fails or is closed, or stopped is closed, before that.
func (s *Store) WaitDurable(index uint64, stopped <-chan struct{}) error {
	return s.appender.waitDurable(index, stopped)
}

// ReadDurable reads an entry that is on disk. Unlike GetLog, it returns read errors.
func (s *Store) ReadDurable(index uint64, log *raft.Log) error { return s.disk.get(index, log) }

// DurableRange returns the first and the last index that ReadDurable can read.
func (s *Store) DurableRange() (first, last uint64, err error) {
	if first, err = s.disk.first(); err == nil {
		last, err = s.disk.last()
	}
	return first, last, err
}

// SetTerm sets the stored term on behalf of the node, not of raft.
func (s *Store) SetTerm(term uint64) error {
	return s.save([]byte(TermKey), func() error { return s.bolt.SetUint64([]byte(TermKey), term) })
}

// Err returns the first storage failure, or nil.
func (s *Store) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// fail records err as the store's failure, unless there is an earlier one, and returns the
// recorded failure. It does nothing if err is nil.
func (s *Store) fail(op string, err error) error {
	if err == nil {
		return nil
	}
	s.mu.Lock()
	first := s.err == nil
	if first {
		// The torture harness matches the form "storage failed: ...: <cause>".
		s.err = fmt.Errorf("%w: %s: %w", datadir.ErrStorage, op, err)
	}
	err = s.err
	s.mu.Unlock()
	if first {
		s.fatal(err)
	}
	return err
}

// write runs a write under the disk monitor, unless the store has already failed. An error
// from hook or from write fails the store.
func (s *Store) write(op string, hook func() error, write func() error) error {
	if err := s.Err(); err != nil {
		return err
	}
	return s.fail(op, s.monitor.Track(func() error {
		if hook != nil {
			if err := hook(); err != nil {
				return err
			}
		}
		return write()
	}))
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	if err := s.appender.drain(); err != nil {
		return 0, err
	}
	return s.disk.first()
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	if err := s.appender.drain(); err != nil {
		return 0, err
	}
	return s.disk.last()
}

// GetLog implements raft.LogStore. Raft panics if it cannot read an entry that it has stored,
// so on a read error GetLog fails the store and exits the goroutine.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	if l, queued := s.appender.get(index); queued {
		*log = *l
		return nil
	}
	err := s.disk.get(index, log)
	if err == nil && log.Index != index {
		err = fmt.Errorf("found entry %d instead", log.Index)
	}
	if err == nil || err == raft.ErrLogNotFound {
		return err
	}
	_ = s.fail(fmt.Sprintf("read log entry %d", index), err)
	runtime.Goexit()
	return err
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. On a leader it may return before the entries are
// durable; see asyncAppender.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	if s.hooks.Dispatch != nil {
		s.hooks.Dispatch()
	}
	// Raft calls this on the goroutine that changes its state and configuration, so neither
	// changes between the check and the enqueue.
	if r := s.raft.Load(); r != nil && mayQueue(r.State(), r.GetConfiguration().Configuration().Servers, logs) {
		if queued, err := s.appender.enqueue(logs); queued || err != nil {
			return err
		}
	}
	if err := s.appender.drain(); err != nil {
		return err
	}
	return s.append(logs)
}

// append writes entries to the log. They are durable when it returns nil.
func (s *Store) append(logs []*raft.Log) error {
	var hook func() error
	if s.hooks.LogStore != nil {
		hook = func() error { return s.hooks.LogStore(len(logs)) }
	}
	return s.write("append to the log", hook, func() error { return s.disk.append(logs) })
}

// DeleteRange implements raft.LogStore.
func (s *Store) DeleteRange(from, to uint64) error {
	if err := s.appender.drain(); err != nil {
		return err
	}
	return s.write("truncate the log", nil, func() error {
		return failpoint.Around(s.hooks, failpoint.LogCut, failpoint.LogWasCut, func() error { return s.disk.deleteRange(from, to) })
	})
}

// Set implements raft.StableStore. Raft saves a vote in two calls, the term first. A crash
// between them would give the previous candidate a vote in the new term, whatever its log
// (hashicorp/raft#661), so Set writes the term last. A crash then leaves the new candidate
// under the previous term, which is harmless because that term is over.
func (s *Store) Set(key, val []byte) error {
	if err := s.appender.drain(); err != nil {
		return err
	}
	if err := s.save(key, func() error { return s.bolt.Set(key, val) }); err != nil || string(key) != voteCandidateKey {
		return err
	}
	return s.save([]byte(voteTermKey), func() error { return s.bolt.SetUint64([]byte(voteTermKey), s.voteTerm) })
}

// Get implements raft.StableStore.
func (s *Store) Get(key []byte) ([]byte, error) { return s.bolt.Get(key) }

// SetUint64 implements raft.StableStore. Raft panics on an error here, so SetUint64 exits the
// goroutine instead. That is safe because raft has not yet acted on the new term. The term of
// a vote is only buffered; see Set.
func (s *Store) SetUint64(key []byte, val uint64) error {
	if string(key) == voteTermKey {
		s.voteTerm = val
		return nil
	}
	// Raft saves its term again when it becomes a follower, which must not wait for the disk.
	// The write may be skipped only if the term is known to be durable: it is unchanged, this
	// process has synced it, and the store has not failed.
	stored, err := s.bolt.GetUint64(key)
	unchanged := err == nil && stored == val
	if unchanged && s.termSaved.Load() && s.Err() == nil {
		return nil
	}
	err = s.appender.drain()
	if err == nil {
		err = s.save(key, func() error { return s.bolt.SetUint64(key, val) })
	}
	if err != nil {
		runtime.Goexit()
	}
	s.termSaved.Store(true)
	return nil
}

// GetUint64 implements raft.StableStore.
func (s *Store) GetUint64(key []byte) (uint64, error) { return s.bolt.GetUint64(key) }

// save writes the term or the vote.
func (s *Store) save(key []byte, write func() error) error {
	return s.write("save "+string(key), nil, func() error {
		before, after := stableFailpoints(key)
		return failpoint.Around(s.hooks, before, after, write)
	})
}
