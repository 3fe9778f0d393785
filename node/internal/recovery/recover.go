package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/datadir"
	"github.com/miwnode/miwnode/node/internal/raftstore"
)

// Recover and Restore write the state to start from to recoveryStateFile, then a
// plan to recoveryFile. The plan is the commit point: once it exists, any later
// Recover or New completes it. Restore leaves that to New, which knows the node ID.
const (
	recoveryFile      = "recovery.json"
	recoveryStateFile = "recovery.state"
	artifactsDir      = "artifacts"
)

// Options are the options of Recover and Restore.
type Options struct {
	AssumeDead bool         // see node.RecoverOptions
	BeforeStep func() error // tests interrupt here
}

// run takes the steps in order, up to the first error.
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
}

func ReadPlan(f *datadir.Dir) (plan Plan, pending bool, err error) {
	if pending, err = f.Read(recoveryFile, &plan); pending && plan.Incomplete {
		err = &datadir.Error{Dir: f.Root, Kind: datadir.ErrDamaged, Text: "a restore into it was interrupted; run the restore again"}
	}
	return plan, pending, err
}

// Recover implements node.Recover.
func Recover(dir string, opts Options) (kept string, err error) {
	f, err := datadir.Lock(dir)
	if err != nil {
		return "", err
	}
	defer f.Release()
	r, err := readReplica(f)
	if err != nil {
		return "", err
	}
	plan, pending, err := ReadPlan(f)
	if err != nil {
		return "", err
	}
	if pending && plan.Keep == "" {
		return "", &datadir.Error{Dir: dir, Kind: fs.ErrExist, Text: "holds a restored backup and needs no recovery; start a node on it"}
	}
	var steps []func() error
	if !pending {
		view := r.state.View()
		plan = Plan{Format: datadir.Format, Term: r.term, Index: r.index, Keep: unusedName(f, fmt.Sprintf("generation-%d", view.Cluster().Generation))}
		steps = append(steps, func() error { return writeState(f, view) })
	}
	plan.AssumeDead = opts.AssumeDead
	err = opts.run(append(steps, func() error { return f.Write(recoveryFile, plan) })...)
	if err == nil {
		_, err = StartGeneration(f, plan, time.Now(), opts)
	}
	if err != nil {
		return "", fmt.Errorf("recover %s: %w; fix the cause and run it again", dir, err)
	}
	return f.Path(plan.Keep), nil
}

func unusedName(f *datadir.Dir, base string) string {
	for name, i := base, 2; ; name, i = fmt.Sprintf("%s.%d", base, i), i+1 {
		if _, err := os.Lstat(f.Path(name)); err != nil {
			return name
		}
	}
}

func writeState(f *datadir.Dir, view *fsm.View) error {
	var b bytes.Buffer
	if err := view.Snapshot(&b); err != nil {
		return err
	}
	if err := datadir.WriteSynced(f.Path(recoveryStateFile), b.Bytes()); err != nil {
		return err
	}
	return datadir.SyncDir(f.Root)
}

// StartGeneration carries out a plan and returns the new cluster ID. Every step can
// be repeated. The cluster ID in the identity says whether the raft files in the
// directory are the former ones, to be kept, or those of an earlier attempt.
func StartGeneration(f *datadir.Dir, plan Plan, now time.Time, opts Options) (string, error) {
	state, err := readState(f.Path(recoveryStateFile))
	if err != nil {
		return "", err
	}
	var ident datadir.IdentityRecord
	if _, err := f.Read(datadir.IdentityFile, &ident); err != nil {
		return "", err
	}
	former := state.View()
	var steps []func() error
	switch id := former.Cluster().ID; {
	case Supersedes(ident.ClusterID, id):
	case plan.Keep == "" && ident.ClusterID == "", plan.Keep != "" && ident.ClusterID == id:
		ident.ClusterID = generation{
			origin: parseGeneration(id).origin, number: former.Cluster().Generation + 1,
			floor: max(former.LastToken()+1, TokenFloor(now)), random: datadir.RandomHex(4),
		}.clusterID()
		// This copy of the directory is the original from now on.
		if mark, err := f.LockID(); err == nil {
			ident.LockFileID = mark
		} else {
			ident.LockFileID = datadir.LockFileID{}
		}
		steps = append(keepSteps(f, plan.Keep), func() error { return f.Write(datadir.IdentityFile, ident) })
	default:
		return "", &datadir.Error{Dir: f.Root, Kind: datadir.ErrOtherCluster, Text: fmt.Sprintf("belongs to cluster %s, but %s is for cluster %s; remove that file", ident.ClusterID, recoveryFile, id)}
	}
	index := plan.Index + 1
	err = state.Recover(index, fsm.Recovery{
		ClusterID: ident.ClusterID, NodeID: ident.NodeID, TokenFloor: parseGeneration(ident.ClusterID).floor, Stamp: now.UnixNano(), AssumeDead: plan.AssumeDead,
	})
	if err != nil {
		return "", err
	}
	return ident.ClusterID, opts.run(append(steps,
		func() error { return removeAll(f, datadir.RaftFile, raftstore.WALFile, raftstore.SnapshotsDir) },
		func() error { return raftstore.WriteFirstSnapshot(f, ident.NodeID, plan.Term, index, state.View()) },
		func() error { return raftstore.WriteEmptyLog(f, plan.Term) },
		func() error { return removeAll(f, recoveryFile) },
		func() error { return removeAll(f, recoveryStateFile) },
	)...)
}

// keepSteps move the files of the former generation to a subdirectory. Artifacts
// and the addresses of peers remain in use.
func keepSteps(f *datadir.Dir, keep string) []func() error {
	if keep == "" {
		return nil
	}
	steps := []func() error{func() error {
		identity, err := os.ReadFile(f.Path(datadir.IdentityFile))
		if err == nil {
			err = datadir.Make(f.Path(keep))
		}
		if err != nil {
			return err
		}
		return datadir.WriteSynced(filepath.Join(f.Path(keep), datadir.IdentityFile), identity)
	}}
	for _, name := range []string{datadir.RaftFile, raftstore.WALFile, raftstore.SnapshotsDir, datadir.PromiseFile, datadir.AdmissionFile, datadir.DivergedFile, SupersededFile} {
		steps = append(steps, func() error {
			if err := os.Rename(f.Path(name), filepath.Join(f.Path(keep), name)); !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return nil
		})
	}
	return append(steps, func() error { return errors.Join(datadir.SyncDir(f.Path(keep)), datadir.SyncDir(f.Root)) })
}

func removeAll(f *datadir.Dir, names ...string) error {
	for _, name := range names {
		if err := os.RemoveAll(f.Path(name)); err != nil {
			return err
		}
	}
	return datadir.SyncDir(f.Root)
}
