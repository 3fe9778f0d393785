package recovery

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
	"github.com/miwnode/miwnode/node/internal/raft/raftstore"
)

// Recover and Restore write the initial state to recoveryStateFile, and then a plan to
// recoveryFile. A complete plan is the commit point: once it exists, any later Recover or
// node.New carries it out. Restore leaves that to node.New, which knows the node ID.
const (
	recoveryFile      = "recovery.json"
	recoveryStateFile = "recovery.state"
	artifactsDir      = "artifacts"
)

// Options are the options of Recover and Restore.
type Options struct {
	AssumeDead bool         // see node.RecoverOptions
	BeforeStep func() error // lets tests interrupt before each step
}

// run runs the steps in order and stops at the first error.
func (o Options) run(steps ...func() error) error {
	for _, step := range steps {
		if o.BeforeStep != nil {
			if err := o.BeforeStep(); err != nil {
				return err
			}
		}
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// Plan is the content of recoveryFile.
type Plan struct {
	Format     int    `json:"format"`
	Term       uint64 `json:"term"` // of the last entry of the former generation
	Index      uint64 `json:"index"`
	AssumeDead bool   `json:"assume_dead,omitempty"`
	Keep       string `json:"keep,omitempty"`       // subdirectory for the former files; none after Restore
	Incomplete bool   `json:"incomplete,omitempty"` // Restore is still unpacking

	// From is the directory's cluster ID. It differs from that of the state during an automatic recovery.
	From  string   `json:"from,omitempty"`
	Addrs []string `json:"addrs,omitempty"` // of the members in the backup
}

// ReadPlan reads the plan in d, and reports whether there is one. The plan of an interrupted
// restore is an error.
func ReadPlan(d *datadir.Dir) (plan Plan, pending bool, err error) {
	if pending, err = d.Read(recoveryFile, &plan); pending && plan.Incomplete {
		err = &datadir.Error{Dir: d.Root, Kind: datadir.ErrDamaged, Text: "a restore into it was interrupted; run the restore again"}
	}
	return plan, pending, err
}

// Recover implements node.Recover.
func Recover(dir string, opts Options) (kept string, err error) {
	d, err := datadir.Lock(dir)
	if err != nil {
		return "", err
	}
	defer d.Release()
	r, err := readReplica(d)
	if err != nil {
		return "", err
	}
	d.KeepOwner()
	plan, pending, err := ReadPlan(d)
	if err != nil {
		return "", err
	}
	if pending && plan.Keep == "" {
		return "", &datadir.Error{Dir: dir, Kind: fs.ErrExist, Text: "holds a restored backup and needs no recovery; start a node on it"}
	}
	var steps []func() error
	if !pending {
		view := r.state.View()
		plan = Plan{Format: datadir.Format, Term: r.term, Index: r.index, Keep: unusedName(d, fmt.Sprintf("generation-%d", view.Cluster().Generation))}
		if Related(r.clusterID, view.Cluster().ID) {
			plan.From = r.clusterID
		}
		steps = append(steps, func() error { return writeState(d, view) })
	}
	plan.AssumeDead = opts.AssumeDead
	err = opts.run(append(steps, func() error { return d.Write(recoveryFile, plan) })...)
	if err == nil {
		_, err = StartGeneration(d, plan, time.Now(), opts)
	}
	if err != nil {
		return "", fmt.Errorf("recover %s: %w; fix the cause and run it again", dir, err)
	}
	return d.Path(plan.Keep), nil
}

func unusedName(d *datadir.Dir, base string) string {
	for name, i := base, 2; ; name, i = fmt.Sprintf("%s.%d", base, i), i+1 {
		if _, err := os.Lstat(d.Path(name)); err != nil {
			return name
		}
	}
}

func writeState(d *datadir.Dir, view *fsm.View) error {
	err := datadir.StreamSynced(d.Path(recoveryStateFile), func(file io.Writer) error {
		w := bufio.NewWriterSize(file, 64<<10)
		if err := view.Snapshot(w); err != nil {
			return err
		}
		return w.Flush()
	})
	if err != nil {
		return err
	}
	return fsync.Dir(d.Root)
}

// StartGeneration carries out a plan and returns the new cluster ID. Every step can be
// repeated after a crash. The cluster ID in the identity file shows whether the raft files
// belong to the former generation and must be kept, or to an earlier attempt.
func StartGeneration(d *datadir.Dir, plan Plan, now time.Time, opts Options) (string, error) {
	state, err := readState(d.Path(recoveryStateFile))
	if err != nil {
		return "", err
	}
	var ident datadir.IdentityRecord
	if _, err := d.Read(datadir.IdentityFile, &ident); err != nil {
		return "", err
	}
	former := state.View()
	var steps []func() error
	switch id := cmp.Or(plan.From, former.Cluster().ID); {
	case Supersedes(ident.ClusterID, id):
	case plan.Keep == "" && ident.ClusterID == "", plan.Keep != "" && ident.ClusterID == id:
		ident.ClusterID = NextGeneration(former, max(former.LastToken(), Floor(id)), now)
		// This copy of the directory is the original from now on.
		if lockID, err := d.LockID(); err == nil {
			ident.LockFileID = lockID
		} else {
			ident.LockFileID = datadir.LockFileID{}
		}
		steps = append(keepSteps(d, plan.Keep), func() error { return d.Write(datadir.IdentityFile, ident) })
	default:
		return "", &datadir.Error{Dir: d.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf("belongs to cluster %s, but %s is for cluster %s; remove that file", ident.ClusterID, recoveryFile, id)}
	}
	index := plan.Index + 1
	err = state.Recover(index, fsm.Recovery{
		ClusterID: ident.ClusterID, NodeID: ident.NodeID, TokenFloor: parseGeneration(ident.ClusterID).floor, Stamp: now.UnixNano(), AssumeDead: plan.AssumeDead,
	})
	if err != nil {
		return "", err
	}
	return ident.ClusterID, opts.run(append(steps,
		func() error { return removeAll(d, datadir.RaftFile, raftstore.WALFile, raftstore.SnapshotsDir) },
		func() error { return raftstore.WriteFirstSnapshot(d, ident.NodeID, plan.Term, index, state.View()) },
		func() error { return raftstore.WriteEmptyLog(d, plan.Term) },
		func() error { return d.Write(provisionalFile, provisionalRecord{datadir.Format, plan.Addrs}) },
		func() error { return removeAll(d, datadir.ResetFile, recoveryFile) },
		func() error { return removeAll(d, recoveryStateFile) },
	)...)
}

// keepSteps returns the steps that move the files of the former cluster, and more, to a
// subdirectory.
func keepSteps(d *datadir.Dir, keep string, more ...string) []func() error {
	if keep == "" {
		return nil
	}
	steps := []func() error{func() error {
		identity, err := os.ReadFile(d.Path(datadir.IdentityFile))
		if err == nil {
			err = datadir.Make(d.Path(keep))
		}
		if err != nil {
			return err
		}
		return datadir.WriteSynced(filepath.Join(d.Path(keep), datadir.IdentityFile), identity)
	}}
	return append(steps, moveSteps(d.Root, d.Path(keep), clusterFiles(more...))...)
}

// clusterFiles returns more, and the names of the files that belong to the node's cluster.
func clusterFiles(more ...string) []string {
	return append(more, datadir.RaftFile, raftstore.WALFile, raftstore.SnapshotsDir,
		datadir.CommitmentFile, datadir.AdmissionFile, datadir.DivergedFile, SupersededFile, LostFile, provisionalFile, originFile)
}

// moveSteps returns the steps that move the named files, if they exist, to another directory.
func moveSteps(from, to string, names []string) (steps []func() error) {
	for _, name := range names {
		steps = append(steps, func() error {
			if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return nil
		})
	}
	return append(steps, func() error { return errors.Join(fsync.Dir(to), fsync.Dir(from)) })
}

func removeAll(d *datadir.Dir, names ...string) error {
	for _, name := range names {
		if err := os.RemoveAll(d.Path(name)); err != nil {
			return err
		}
	}
	return fsync.Dir(d.Root)
}
