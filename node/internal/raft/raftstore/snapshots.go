package raftstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/base/logging"
)

// The directory that holds raft's snapshots, and the name suffix of unfinished ones.
const (
	SnapshotsDir  = "snapshots"
	PartialSuffix = ".tmp"
)

// snapshotsKept is the number of snapshots that stay on disk.
const snapshotsKept = 2

var errStaleSnapshot = errors.New("a newer snapshot has already been installed")

// Snapshots is raft's file store with private files and failure reporting.
type Snapshots struct {
	raft.SnapshotStore
	Dir    string
	hooks  *failpoint.Hooks
	health *SnapshotHealth
	newest atomic.Pointer[raft.SnapshotMeta] // nil if there is none

	dataDir *datadir.Dir
	refused atomic.Pointer[error] // see AccessError
}

// OpenSnapshots opens or creates the snapshot store. It removes unfinished snapshots of
// earlier starts, which raft would ignore but never delete.
func OpenSnapshots(d *datadir.Dir, hooks *failpoint.Hooks, l *slog.Logger, health *SnapshotHealth) (*Snapshots, error) {
	s := &Snapshots{Dir: d.Path(SnapshotsDir), hooks: hooks, health: health, dataDir: d}
	if err := s.open(l); err != nil {
		return nil, cmp.Or[error](d.AccessError(err), &datadir.Error{Dir: d.Root, Kind: datadir.ErrDamaged, Text: err.Error()})
	}
	return s, nil
}

func (s *Snapshots) open(l *slog.Logger) (err error) {
	if err := removePartial(s.Dir); err != nil {
		return err
	}
	if s.SnapshotStore, err = raft.NewFileSnapshotStoreWithLogger(filepath.Dir(s.Dir), snapshotsKept, logging.NewRaftLogger(l)); err != nil {
		return err
	}
	if err := makePrivate(s.Dir); err != nil {
		l.Warn("other users may be able to read the secrets in snapshots: make the data directory private", "err", err)
	}
	all, err := s.List()
	if len(all) > 0 {
		s.newest.Store(all[0])
	}
	return cmp.Or(err, s.checkUnlisted())
}

// checkUnlisted fails if List has skipped the newest snapshot only because the system would not
// read its metadata. Raft would start from an older state, or find a gap in the log.
func (s *Snapshots) checkUnlisted() error {
	entries, err := os.ReadDir(s.Dir)
	for _, e := range entries {
		if SnapshotIndex(e.Name()) <= cmp.Or(s.Newest(), &raft.SnapshotMeta{}).Index {
			continue
		}
		if _, err := os.ReadFile(filepath.Join(s.Dir, e.Name(), "meta.json")); s.dataDir.AccessError(err) != nil {
			return err
		}
	}
	return err
}

// SnapshotIndex returns the index in the name of a snapshot's directory, or 0 for another name.
func SnapshotIndex(name string) (index uint64) {
	_, _ = fmt.Sscanf(name, "%d-%d-", new(uint64), &index)
	return index
}

// Open implements raft.SnapshotStore.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if refused := s.dataDir.AccessError(err); refused != nil {
		s.refused.CompareAndSwap(nil, &refused)
	} else if newest := s.Newest(); newest != nil && newest.ID == id {
		s.refused.Store(nil)
	}
	return meta, content, err
}

// AccessError returns the first failure of the system in Open since the newest snapshot was last
// read, or nil. Raft only logs it, and treats the snapshot as damaged.
func (s *Snapshots) AccessError() error {
	if err := s.refused.Load(); err != nil {
		return *err
	}
	return nil
}

// Newest returns the newest snapshot, or nil if there is none.
func (s *Snapshots) Newest() *raft.SnapshotMeta { return s.newest.Load() }

// makeDir creates the directory if it has been removed, but not the data
// directory around it.
func (s *Snapshots) makeDir() error {
	switch err := os.Mkdir(s.Dir, 0o700); {
	case errors.Is(err, fs.ErrExist):
		return nil
	case err != nil:
		return err
	}
	return fsync.Dir(filepath.Dir(s.Dir))
}

// Check returns an error if the newest snapshot is no longer on disk.
func (s *Snapshots) Check() error {
	err := s.makeDir()
	if newest := s.newest.Load(); newest != nil {
		for _, name := range []string{"meta.json", "state.bin"} {
			if err == nil {
				_, err = os.Stat(filepath.Join(s.Dir, newest.ID, name))
			}
		}
	}
	return err
}

// makePrivate restricts a tree to its owner. Snapshots hold session IDs and the
// configuration of workers, and raft creates them readable by everyone.
func makePrivate(dir string) error {
	// The separator makes WalkDir follow dir if it is a symbolic link.
	return filepath.WalkDir(dir+string(filepath.Separator), func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir():
			return os.Chmod(path, 0o700)
		case d.Type().IsRegular():
			return os.Chmod(path, 0o600)
		}
		return nil
	})
}

func removePartial(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", SnapshotsDir, err)
	}
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), PartialSuffix) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return fmt.Errorf("cannot remove unfinished snapshot %s: %w", e.Name(), err)
		}
	}
	return nil
}

// Create implements raft.SnapshotStore.
func (s *Snapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink := &snapshotSink{store: s, index: index, term: term}
	err := failpoint.Around(s.hooks, failpoint.SnapshotCreate, failpoint.SnapshotCreated, func() (err error) {
		if err = s.makeDir(); err == nil {
			sink.SnapshotSink, err = s.SnapshotStore.Create(version, index, term, c, at, t)
		}
		return err
	})
	if err != nil {
		return nil, s.health.Record(err)
	}
	_ = makePrivate(sink.partialDir()) // open has warned if the file system has no permissions
	return sink, nil
}

type snapshotSink struct {
	raft.SnapshotSink
	store       *Snapshots
	index, term uint64
	size        int64
}

func (s *snapshotSink) partialDir() string { return filepath.Join(s.store.Dir, s.ID()+PartialSuffix) }

// Write implements io.Writer.
func (s *snapshotSink) Write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	s.size += int64(n)
	if err != nil {
		return n, s.store.health.Record(err)
	}
	return n, failpoint.Hit(s.store.hooks, failpoint.SnapshotWrote)
}

// Cancel implements raft.SnapshotSink. On a full disk raft leaves the files behind.
func (s *snapshotSink) Cancel() error {
	return errors.Join(s.SnapshotSink.Cancel(), os.RemoveAll(s.partialDir()))
}

// Close implements io.Closer. It fails if a newer snapshot exists, because raft assumes that
// the snapshot closed last is the newest (hashicorp/raft#248).
func (s *snapshotSink) Close() error {
	if err := s.store.health.Record(failpoint.Around(s.store.hooks, failpoint.SnapshotClose, failpoint.SnapshotClosed, s.SnapshotSink.Close)); err != nil {
		return err
	}
	for {
		newest := s.store.newest.Load()
		if newest != nil && newest.Index > s.index {
			return errStaleSnapshot
		}
		if s.store.newest.CompareAndSwap(newest, &raft.SnapshotMeta{ID: s.ID(), Index: s.index, Term: s.term, Size: s.size}) {
			return nil
		}
	}
}
