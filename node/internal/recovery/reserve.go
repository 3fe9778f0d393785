package recovery

import (
	"cmp"
	"errors"
	"io/fs"
	"os"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// reserveDir holds the state that a node has given up for another generation, until the node has
// caught up. If that generation dies first, it may be the only state that is left.
const reserveDir = "reserve"

// CompareLogs returns a positive number if a is the better log.
func CompareLogs(a, b *nodepb.SurvivorLog) int {
	return cmp.Or(cmp.Compare(a.GetFloor(), b.GetFloor()), cmp.Compare(a.GetLastTerm(), b.GetLastTerm()), cmp.Compare(a.GetLastIndex(), b.GetLastIndex()))
}

// MarkReserve is MarkReset for an ephemeral node that keeps its state in reserve.
func MarkReserve(d *datadir.Dir) error {
	if err := os.RemoveAll(d.Path(discardedDir)); err != nil {
		return err
	}
	return d.Write(datadir.ResetFile, resetRecord{Format: datadir.Format, Keep: discardedDir, Reserve: true})
}

// MarkReinstate makes the next start on d continue with the reserve, unless the node joins a cluster first.
func MarkReinstate(d *datadir.Dir) error {
	return d.Write(datadir.ResetFile, resetRecord{Format: datadir.Format, Keep: discardedDir, Reinstate: true})
}

// ReadReserve describes the reserve in d, or returns nil.
func ReadReserve(d *datadir.Dir) (*nodepb.Reserve, error) { return describeSetAside(d, reserveDir) }

// EndReserve sets aside the reserve of a node that has caught up with the cluster current. If that is
// not a generation of the reserve's cluster, SetAside lists the state from then on.
func EndReserve(d *datadir.Dir, r *nodepb.Reserve, current string) error {
	if Related(r.ClusterId, current) {
		return replaceDir(d, reserveDir, "former-generation") // a reset may be about to use discardedDir
	}
	reserve := &datadir.Dir{Root: d.Path(reserveDir)}
	if err := reserve.Write(LostFile, LostRecord{Format: datadir.Format, ClusterID: r.ClusterId, HadState: true}); err != nil {
		return err
	}
	return replaceDir(d, reserveDir, unusedName(d, formerDir))
}

// describeSetAside returns nil if the subdirectory has no state that a recovery can use.
func describeSetAside(d *datadir.Dir, subdir string) (*nodepb.Reserve, error) {
	d = &datadir.Dir{Root: d.Path(subdir)}
	r, err := readReplica(d)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, datadir.ErrDamaged) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	admitted, err := d.Read(datadir.AdmissionFile, new(datadir.AdmissionRecord))
	if err != nil {
		return nil, err
	}
	// The result of a manual recovery that has never run must not be a reserve. A node that started
	// with it would take its generation for the current one, and skip the checks of a leader that returns.
	if neverRan := r.emptyLog && !admitted; neverRan && Floor(r.clusterID) > 0 {
		return nil, nil
	}
	generation, _, err := OpenCurrent(d, r.clusterID)
	if err != nil {
		return nil, err
	}
	view := r.state.View()
	return &nodepb.Reserve{
		ClusterId: r.clusterID, Confirmed: generation.LastConfirmed(r.clusterID, view.LastToken()),
		Log: &nodepb.SurvivorLog{Floor: Floor(view.Cluster().ID), LastTerm: r.term, LastIndex: r.index},
	}, nil
}

// reserveIfBetter makes the discarded state the reserve, unless the node has a better one.
func reserveIfBetter(d *datadir.Dir) error {
	discarded, err := describeSetAside(d, discardedDir)
	if discarded == nil {
		return err
	}
	reserve, err := ReadReserve(d)
	if err != nil || CompareLogs(reserve.GetLog(), discarded.Log) > 0 {
		return err
	}
	return replaceDir(d, discardedDir, reserveDir)
}

// replaceDir renames a subdirectory, if it exists.
func replaceDir(d *datadir.Dir, from, to string) error {
	if _, err := os.Lstat(d.Path(from)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return Options{}.run(
		func() error { return os.RemoveAll(d.Path(to)) },
		func() error { return os.Rename(d.Path(from), d.Path(to)) },
		func() error { return fsync.Dir(d.Root) },
	)
}

// reinstateSteps returns the remaining steps that replace the files of an empty node with its reserve.
// While the files move, the reset file has a format that older releases refuse.
func reinstateSteps(d *datadir.Dir, reset resetRecord, ident datadir.IdentityRecord) (steps []func() error, err error) {
	reserve, files := &datadir.Dir{Root: d.Path(reserveDir)}, clusterFiles(datadir.ActivityFile)
	var former datadir.IdentityRecord
	found, err := reserve.Read(datadir.IdentityFile, &former)
	if err != nil {
		return nil, err
	}
	if reset.Format == datadir.Format {
		if !found || ident.ClusterID != "" {
			return nil, nil
		}
		reset.Format = datadir.RecoveryFormat
		steps = append(steps, func() error { return removeAll(d, files...) }, func() error { return d.Write(datadir.ResetFile, reset) })
	}
	if ident.ClusterID == "" {
		ident.ClusterID, ident.Committed, ident.Directory = former.ClusterID, former.Committed, former.Directory
		steps = append(steps, moveSteps(reserve.Root, d.Root, files)...)
		steps = append(steps, func() error { return d.Write(datadir.IdentityFile, ident) })
	}
	return append(steps, func() error { return removeAll(d, reserveDir) }), nil
}
