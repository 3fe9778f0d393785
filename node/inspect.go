package node

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/miwnode/miwnode/fsm"
)

// Inspection describes a data directory or a backup.
type Inspection struct {
	NodeID  string   // empty for a backup
	Members []Member // only NodeID, Addr and Voter are set; none for a backup
	// LastTerm and LastIndex name the last log entry. The best survivor of a
	// cluster has the highest LastTerm and, among those, the highest LastIndex.
	LastTerm, LastIndex uint64
	// LastEvent is the time of the newest event, by the wall clock of its leader.
	LastEvent time.Time
	// State is the result of the whole log, including entries that were never committed.
	State    *fsm.View
	Warnings []string
}

// Inspect reads a data directory that is not in use, or verifies a backup file.
// It changes nothing. For a directory its errors match those of New.
func Inspect(path string) (*Inspection, error) {
	if info, err := os.Stat(path); err != nil {
		return nil, err
	} else if !info.IsDir() {
		b, err := openBackup(path)
		if err != nil {
			return nil, err
		}
		return b.inspection(), b.file.Close()
	}
	f, err := lockFolder(path)
	if err != nil {
		return nil, err
	}
	defer f.release()
	r, err := readReplica(f)
	if err != nil {
		return nil, err
	}
	return r.inspection(f), nil
}

// replica is the content of a data directory, read without raft.
type replica struct {
	nodeID      string
	state       *fsm.State
	servers     []raft.Server
	term, index uint64 // of the last entry
	warnings    []string
}

func damagedFolder(f *folder, format string, args ...any) error {
	return &folderError{dir: f.dir, kind: ErrDataDirDamaged, text: fmt.Sprintf(format, args...) + "; use another survivor or a backup"}
}

// readReplica loads the newest snapshot and applies the log after it, without writing.
func readReplica(f *folder) (*replica, error) {
	var ident identityRecord
	found, err := f.read(identityFile, &ident)
	if err != nil {
		return nil, err
	}
	r := &replica{nodeID: ident.NodeID, state: fsm.NewState()}
	if plan, pending, err := readRecovery(f); err != nil {
		return nil, err
	} else if pending {
		r.term, r.index = plan.Term, plan.Index
		r.warnings = append(r.warnings, "this is the state from which the next start begins a new generation")
		r.state, err = readState(f.path(recoveryStateFile))
		return r, err
	}
	if !found {
		return nil, &folderError{dir: f.dir, kind: fs.ErrNotExist, text: "has no " + identityFile + ": give the --data-dir of a node"}
	}
	if ident.ClusterID == "" {
		return nil, &folderError{dir: f.dir, kind: fs.ErrNotExist, text: "node " + ident.NodeID + " never joined a cluster and has no data"}
	}
	log, err := openOfflineLog(f, r)
	if err != nil {
		return nil, err
	}
	defer log.bolt.Close()
	newest, err := r.loadSnapshot(f)
	if err == nil {
		err = r.replay(log)
	}
	if _, newer := errors.AsType[*fsm.VersionError](err); newer {
		return nil, &folderError{dir: f.dir, kind: ErrDataDirNewer, text: err.Error()}
	}
	switch {
	case err != nil:
		return nil, damagedFolder(f, "%v", err)
	case r.index < newest:
		return nil, damagedFolder(f, "the snapshot at index %d is damaged and the log ends at %d", newest, r.index)
	case r.state.View().Cluster().ID == "":
		return nil, damagedFolder(f, "node %s has not received the cluster's state", r.nodeID)
	}
	return r, nil
}

func readState(path string) (*fsm.State, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return fsm.ReadSnapshot(bufio.NewReader(file))
}

// loadSnapshot loads the newest snapshot that is intact and returns the index of
// the newest of all. Raft's own store writes to the directory when it is opened.
func (r *replica) loadSnapshot(f *folder) (newest uint64, err error) {
	entries, err := os.ReadDir(f.path(snapshotsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	var metas []raft.SnapshotMeta
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), partialSnapshot) {
			continue
		}
		var meta raft.SnapshotMeta
		b, err := os.ReadFile(filepath.Join(f.path(snapshotsDir), e.Name(), "meta.json"))
		if err == nil {
			err = json.Unmarshal(b, &meta)
		}
		if err != nil {
			r.warnings = append(r.warnings, fmt.Sprintf("skipped snapshot %s: %v", e.Name(), err))
			continue
		}
		meta.ID = e.Name()
		metas, newest = append(metas, meta), max(newest, meta.Index)
	}
	slices.SortFunc(metas, func(a, b raft.SnapshotMeta) int { return cmp.Compare(b.Index, a.Index) })
	for _, meta := range metas {
		state, err := readState(filepath.Join(f.path(snapshotsDir), meta.ID, "state.bin"))
		if _, newer := errors.AsType[*fsm.VersionError](err); newer {
			return 0, err
		}
		if err == nil {
			r.state, r.servers, r.term, r.index = state, meta.Configuration.Servers, meta.Term, meta.Index
			break
		}
		r.warnings = append(r.warnings, fmt.Sprintf("skipped snapshot %s: %v", meta.ID, err))
	}
	return newest, nil
}

// replay applies the entries that follow the snapshot.
func (r *replica) replay(log *offlineLog) (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics on a configuration that it cannot decode
			err = fmt.Errorf("log entry %d: %v", r.index+1, p)
		}
	}()
	for index := r.index + 1; index <= log.last; index++ {
		entry, err := log.get(index)
		if err != nil {
			return fmt.Errorf("log entry %d is not in a usable snapshot and cannot be read: %w", index, err)
		}
		if entry.Term < r.term {
			break // left over from before a snapshot was installed
		}
		switch entry.Type {
		case raft.LogConfiguration:
			r.servers = raft.DecodeConfiguration(entry.Data).Servers
		case raft.LogCommand:
			batch, err := fsm.DecodeBatch(entry.Data)
			if err != nil {
				return fmt.Errorf("log entry %d: %w", index, err)
			}
			r.state.Apply(index, entry.Term, batch)
		}
		r.term, r.index = entry.Term, index
	}
	return nil
}

// offlineLog is raft.db and the journal, opened read-only.
type offlineLog struct {
	bolt    *raftboltdb.BoltStore
	journal map[uint64]*raft.Log // may be missing from bolt
	last    uint64
}

func openOfflineLog(f *folder, r *replica) (*offlineLog, error) {
	if err := checkBolt(f.path(raftFile)); err != nil {
		return nil, damagedFolder(f, "%s: %v", raftFile, err)
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: f.path(raftFile), BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second}})
	if err != nil {
		return nil, damagedFolder(f, "%s: %v", raftFile, err)
	}
	log := &offlineLog{bolt: bolt, journal: make(map[uint64]*raft.Log)}
	if log.last, err = bolt.LastIndex(); err == nil {
		err = log.readJournal(f, r)
	}
	if err != nil {
		_ = bolt.Close() // read-only
		return nil, damagedFolder(f, "%s: %v", journalName, err)
	}
	return log, nil
}

func (l *offlineLog) readJournal(f *folder, r *replica) error {
	id, err := l.bolt.Get([]byte(journalKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil // created at the first start
	}
	if err != nil {
		return err
	}
	file, err := os.Open(f.path(journalName))
	if err != nil {
		return err
	}
	defer file.Close()
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < journalSize {
		r.warnings = append(r.warnings, fmt.Sprintf("%s has %d of %d bytes: the newest entries may be missing", journalName, size, journalSize))
	}
	_, entries, err := openJournal(dataFile{file}, journalID(id), min(max(size, frameStart), journalSize)) // checkBolt has checked the length of id
	for _, e := range entries {
		l.journal[e.Index], l.last = e, max(l.last, e.Index)
	}
	return err
}

func (l *offlineLog) get(index uint64) (*raft.Log, error) {
	if entry := l.journal[index]; entry != nil {
		return entry, nil
	}
	entry := new(raft.Log)
	err := l.bolt.GetLog(index, entry)
	if err == nil && entry.Index != index {
		err = fmt.Errorf("entry %d is in its place", entry.Index)
	}
	return entry, err
}

func (r *replica) inspection(f *folder) *Inspection {
	view := r.state.View()
	in := &Inspection{NodeID: r.nodeID, LastTerm: r.term, LastIndex: r.index, LastEvent: lastEvent(view), State: view, Warnings: r.warnings}
	var book bookRecord
	_, _ = f.read(peersFile, &book) // addresses are optional
	for _, s := range r.servers {
		in.Members = append(in.Members, Member{NodeID: string(s.ID), Addr: book.Peers[string(s.ID)].Addr, Voter: s.Suffrage == raft.Voter})
	}
	slices.SortFunc(in.Members, func(a, b Member) int { return cmp.Compare(a.NodeID, b.NodeID) })
	var diverged divergedRecord
	if found, _ := f.read(divergedFile, &diverged); found {
		in.Warnings = append(in.Warnings, diverged.Reason+"; prefer another survivor")
	}
	var later supersededRecord
	if found, _ := f.read(supersededFile, &later); found {
		in.Warnings = append(in.Warnings, fmt.Sprintf("the cluster was already recovered: node %s at %s ran a later generation", later.NodeID, later.Addr))
	}
	code := currentCode(view)
	for _, digest := range slices.Sorted(maps.Keys(code)) {
		if _, err := os.Stat(filepath.Join(f.path(artifactsDir), digest)); err != nil {
			in.Warnings = append(in.Warnings, fmt.Sprintf("the code of worker %s is missing: copy %s/%s from another node, or reload the worker", code[digest].Name, artifactsDir, digest))
		}
	}
	return in
}

// lastEvent returns the time of the newest event.
func lastEvent(view *fsm.View) (at time.Time) {
	events, _ := view.Events(fsm.EventID{})
	for e := range events {
		if e.At != 0 {
			at = time.Unix(0, e.At)
		}
	}
	return at
}
