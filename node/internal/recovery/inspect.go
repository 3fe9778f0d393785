package recovery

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

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
)

// Inspect implements node.Inspect.
func Inspect(path string) (*Report, error) {
	if info, err := os.Stat(path); err != nil {
		return nil, err
	} else if !info.IsDir() {
		return readBackupFile(path, (*backupReader).inspect)
	}
	d, err := datadir.Lock(path)
	if err != nil {
		return nil, err
	}
	defer d.Release()
	r, err := readReplica(d)
	if err != nil {
		return nil, err
	}
	return r.report(d), nil
}

// InspectFrom implements node.InspectFrom.
func InspectFrom(r io.Reader) (*Report, error) {
	b, err := newBackupReader(r)
	if err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	return b.inspect()
}

func (b *backupReader) inspect() (*Report, error) {
	if err := b.readArtifacts(func(artifact.Digest, io.Reader) error { return nil }); err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	return b.report(), nil
}

// replica is the content of a data directory, read without raft.
type replica struct {
	nodeID      string
	clusterID   string // in the identity file
	state       *fsm.State
	servers     []raft.Server
	term, index uint64 // of the last entry
	emptyLog    bool   // there is only a snapshot
	warnings    []string
	refused     error // why the system would not read a snapshot
}

func damagedError(d *datadir.Dir, format string, args ...any) error {
	return &datadir.Error{Dir: d.Root, Kind: datadir.ErrDamaged, Text: fmt.Sprintf(format, args...) + "; use another survivor or a backup"}
}

// readReplica loads the newest snapshot and applies the log after it, without writing.
func readReplica(d *datadir.Dir) (*replica, error) {
	var ident datadir.IdentityRecord
	found, err := d.Read(datadir.IdentityFile, &ident)
	if err != nil {
		return nil, err
	}
	r := &replica{nodeID: ident.NodeID, clusterID: ident.ClusterID, state: fsm.NewState()}
	if plan, pending, err := ReadPlan(d); err != nil {
		return nil, err
	} else if pending {
		r.term, r.index = plan.Term, plan.Index
		r.warnings = append(r.warnings, "this is the state from which the next start begins a new generation")
		r.state, err = readState(d.Path(recoveryStateFile))
		return r, err
	}
	if !found {
		return nil, &datadir.Error{Dir: d.Root, Kind: fs.ErrNotExist, Text: "has no " + datadir.IdentityFile + ": specify the --data-dir of a node"}
	}
	if ident.ClusterID == "" {
		return nil, &datadir.Error{Dir: d.Root, Kind: fs.ErrNotExist, Text: "node " + ident.NodeID + " never joined a cluster and has no data"}
	}
	log, err := raftstore.OpenOfflineLog(d)
	if err != nil {
		return nil, cmp.Or(raftstore.Unavailable(d, err), damagedError(d, "%v", err))
	}
	defer log.Close()
	r.warnings, r.emptyLog = append(r.warnings, log.Warnings...), log.Last == 0
	if err := r.load(d, log.Last, log.Get); err != nil {
		return nil, err
	}
	if r.state.View().Cluster().ID == "" {
		return nil, damagedError(d, "node %s has not received the cluster's state", r.nodeID)
	}
	return r, nil
}

// LastToken returns the newest token in the whole log of a node that has not opened its storage.
func LastToken(d *datadir.Dir) (uint64, error) {
	log, err := raftstore.OpenOfflineLog(d)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	r := &replica{state: fsm.NewState()}
	if err := r.load(d, log.Last, log.Get); err != nil {
		return 0, err
	}
	return r.state.View().LastToken(), nil
}

// ReadStopped returns the result of the whole log of a node whose raft has stopped. If the node has
// not received the cluster's state, it returns the result of first.
func ReadStopped(d *datadir.Dir, log *raftstore.Store, first *fsm.InitCluster) (*fsm.State, error) {
	r := &replica{state: fsm.NewState()}
	last, err := log.LastIndex()
	if err == nil {
		err = r.load(d, last, durableEntries(log))
	}
	if err == nil && r.state.View().Cluster().ID == "" {
		r.state.Apply(r.index+1, r.term, &fsm.Batch{Proposals: []*fsm.Proposal{{Commands: []*fsm.Command{fsm.NewCommand(first)}}}})
	}
	return r.state, err
}

func durableEntries(log *raftstore.Store) func(uint64) (*raft.Log, error) {
	return func(index uint64) (*raft.Log, error) {
		entry := new(raft.Log)
		return entry, log.ReadDurable(index, entry)
	}
}

// load loads the newest snapshot, and applies the log up to last.
func (r *replica) load(d *datadir.Dir, last uint64, get func(uint64) (*raft.Log, error)) error {
	newest, err := r.loadSnapshot(d)
	if err == nil {
		err = r.replay(last, get)
	}
	if _, newer := errors.AsType[*fsm.VersionError](err); newer {
		return &datadir.Error{Dir: d.Root, Kind: datadir.ErrNewer, Text: err.Error()}
	}
	switch {
	case r.refused != nil && (err != nil || r.index < newest):
		return r.refused
	case err != nil:
		return cmp.Or(d.AccessError(err), damagedError(d, "%v", err))
	case r.index < newest:
		return damagedError(d, "the snapshot at index %d is damaged and the log ends at %d", newest, r.index)
	}
	return nil
}

func readState(path string) (*fsm.State, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return fsm.ReadSnapshot(bufio.NewReader(file))
}

// loadSnapshot loads the newest intact snapshot, and returns the highest index of any snapshot
// whose metadata is not damaged. It does not use raft's snapshot store, which writes to the directory
// when it is opened.
func (r *replica) loadSnapshot(d *datadir.Dir) (newest uint64, err error) {
	entries, err := os.ReadDir(d.Path(raftstore.SnapshotsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	var metas []raft.SnapshotMeta
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), raftstore.PartialSuffix) {
			continue
		}
		var meta raft.SnapshotMeta
		b, err := os.ReadFile(filepath.Join(d.Path(raftstore.SnapshotsDir), e.Name(), "meta.json"))
		if err == nil {
			err = json.Unmarshal(b, &meta)
		}
		if err != nil {
			r.warnings = append(r.warnings, fmt.Sprintf("skipped snapshot %s: %v", e.Name(), err))
			if refused := d.AccessError(err); refused != nil {
				r.refused, newest = refused, max(newest, raftstore.SnapshotIndex(e.Name()))
			}
			continue
		}
		meta.ID = e.Name()
		metas, newest = append(metas, meta), max(newest, meta.Index)
	}
	slices.SortFunc(metas, func(a, b raft.SnapshotMeta) int { return cmp.Compare(b.Index, a.Index) })
	for _, meta := range metas {
		state, err := readState(filepath.Join(d.Path(raftstore.SnapshotsDir), meta.ID, "state.bin"))
		if _, newer := errors.AsType[*fsm.VersionError](err); newer {
			return 0, err
		}
		if err == nil {
			r.state, r.servers, r.term, r.index = state, meta.Configuration.Servers, meta.Term, meta.Index
			break
		}
		r.warnings = append(r.warnings, fmt.Sprintf("skipped snapshot %s: %v", meta.ID, err))
		r.refused = cmp.Or(r.refused, d.AccessError(err))
	}
	return newest, nil
}

// replay applies the entries that follow the snapshot.
func (r *replica) replay(last uint64, get func(index uint64) (*raft.Log, error)) (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics on a configuration that it cannot decode
			err = fmt.Errorf("log entry %d: %v", r.index+1, p)
		}
	}()
	for index := r.index + 1; index <= last; index++ {
		entry, err := get(index)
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

func (r *replica) report(d *datadir.Dir) *Report {
	view := r.state.View()
	report := &Report{NodeID: r.nodeID, LastTerm: r.term, LastIndex: r.index, LastEvent: lastEvent(view), State: view, Warnings: r.warnings}
	var book datadir.PeersRecord
	_, _ = d.Read(datadir.PeersFile, &book) // addresses are optional
	for _, s := range r.servers {
		report.Members = append(report.Members, Member{NodeID: string(s.ID), Addr: book.Peers[string(s.ID)].Addr, Voter: s.Suffrage == raft.Voter})
	}
	slices.SortFunc(report.Members, func(a, b Member) int { return cmp.Compare(a.NodeID, b.NodeID) })
	var diverged datadir.DivergedRecord
	if found, _ := d.Read(datadir.DivergedFile, &diverged); found {
		report.Warnings = append(report.Warnings, diverged.Reason+"; prefer another survivor")
	}
	var later SupersededRecord
	if found, _ := d.Read(SupersededFile, &later); found {
		report.Warnings = append(report.Warnings, fmt.Sprintf("the cluster was already recovered: node %s at %s ran a later generation", later.NodeID, later.Addr))
	}
	code := CurrentCode(view)
	for _, digest := range slices.Sorted(maps.Keys(code)) {
		if _, err := os.Stat(filepath.Join(d.Path(artifactsDir), digest)); err != nil {
			report.Warnings = append(report.Warnings, fmt.Sprintf("the code of worker %s is missing: copy %s/%s from another node, or reload the worker", code[digest].Name, artifactsDir, digest))
		}
	}
	return report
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

// Report describes a data directory or a backup. See node.Inspection for its fields.
type Report struct {
	NodeID              string
	Members             []Member
	LastTerm, LastIndex uint64
	LastEvent           time.Time
	State               *fsm.View
	Warnings            []string
}

// Member is a server of the raft configuration.
type Member struct {
	NodeID, Addr string
	Voter        bool
}
