package raftstore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// OfflineLog is the log of a stopped node: raft.db and the WAL, opened read-only.
type OfflineLog struct {
	bolt     *raftboltdb.BoltStore
	wal      map[uint64]*raft.Log // entries that may be missing from bolt
	Last     uint64
	Warnings []string
}

// OpenOfflineLog opens the log in d without modifying it.
func OpenOfflineLog(d *datadir.Dir) (*OfflineLog, error) {
	if err := checkBolt(d.Path(datadir.RaftFile)); err != nil {
		return nil, fmt.Errorf("%s: %w", datadir.RaftFile, err)
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: d.Path(datadir.RaftFile), BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second}})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", datadir.RaftFile, err)
	}
	log := &OfflineLog{bolt: bolt, wal: make(map[uint64]*raft.Log)}
	if log.Last, err = bolt.LastIndex(); err == nil {
		err = log.readWAL(d)
	}
	if err != nil {
		_ = bolt.Close() // read-only
		return nil, fmt.Errorf("%s: %w", WALFile, err)
	}
	return log, nil
}

func (l *OfflineLog) readWAL(d *datadir.Dir) error {
	id, err := l.bolt.Get([]byte(walIDKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil // created at the first start
	}
	if err != nil {
		return err
	}
	file, err := os.Open(d.Path(WALFile))
	if err != nil {
		return err
	}
	defer file.Close()
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < walSize {
		l.Warnings = append(l.Warnings, fmt.Sprintf("%s has %d of %d bytes: the newest entries may be missing", WALFile, size, walSize))
	}
	_, entries, err := openWAL(dataFile{file}, walID(id), min(max(size, frameStart), walSize)) // checkBolt has checked the length of id
	for _, e := range entries {
		l.wal[e.Index], l.Last = e, max(l.Last, e.Index)
	}
	return err
}

// Get returns the entry at index.
func (l *OfflineLog) Get(index uint64) (*raft.Log, error) {
	if entry := l.wal[index]; entry != nil {
		return entry, nil
	}
	entry := new(raft.Log)
	err := l.bolt.GetLog(index, entry)
	if err == nil && entry.Index != index {
		err = fmt.Errorf("found entry %d instead", entry.Index)
	}
	return entry, err
}

// idTransport implements the only transport method that raft's snapshot store calls.
type idTransport struct{ raft.Transport }

func (idTransport) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// WriteFirstSnapshot writes view as a raft snapshot at the given term and index, with nodeID
// as the only voter.
func WriteFirstSnapshot(d *datadir.Dir, nodeID string, term, index uint64, view *fsm.View) error {
	store, err := raft.NewFileSnapshotStore(d.Root, snapshotsKept, io.Discard)
	if err != nil {
		return err
	}
	_ = makePrivate(d.Path(SnapshotsDir)) // the node warns at startup if the file system has no permissions
	return WriteLoneSnapshot(store, nodeID, term, index, view)
}

// WriteLoneSnapshot writes a snapshot in which the node is the only member.
func WriteLoneSnapshot(store raft.SnapshotStore, nodeID string, term, index uint64, view *fsm.View) error {
	alone := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(nodeID), Address: raft.ServerAddress(nodeID)}}}
	sink, err := store.Create(raft.SnapshotVersionMax, index, term, alone, index, idTransport{})
	if err != nil {
		return err
	}
	if err := view.Snapshot(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// WriteEmptyLog creates raft.db with a term and no entries. The WAL is created at the first
// start.
func WriteEmptyLog(d *datadir.Dir, term uint64) error {
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: d.Path(datadir.RaftFile)})
	if err != nil {
		return err
	}
	return errors.Join(bolt.SetUint64([]byte(TermKey), term), bolt.Close(), fsync.Dir(d.Root))
}

// Close closes raft.db.
func (l *OfflineLog) Close() error { return l.bolt.Close() }
