package node

import (
	"errors"
	"fmt"
	"sync/atomic"
)

const admissionFile = "joined.json"

// admissionRecord is the point at which a node without a log joined its cluster.
//
// The node's ID may have belonged to a voter whose data directory is lost. Peers
// that have been cut off since then still count that voter, and the start of the
// log still shows it. So the node ignores leaders and candidates before Term, and
// does not vote, even for itself, until its log has reached Index.
type admissionRecord struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"`
	Index     uint64 `json:"index"`
	Term      uint64 `json:"term"`
}

// admission keeps the record in the data directory.
type admission struct {
	folder *folder
	record atomic.Pointer[admissionRecord]
}

func openAdmission(f *folder, clusterID string) (*admission, error) {
	a := &admission{folder: f}
	var rec admissionRecord
	found, err := f.read(admissionFile, &rec)
	if found && rec.ClusterID == clusterID {
		a.record.Store(&rec)
	}
	return a, err
}

// get returns the zero record for a node that bootstrapped its cluster.
func (a *admission) get() admissionRecord {
	if rec := a.record.Load(); rec != nil {
		return *rec
	}
	return admissionRecord{}
}

// set must return before the node adopts the cluster.
func (a *admission) set(rec admissionRecord) error {
	rec.Format = folderFormat
	if err := a.folder.write(admissionFile, rec); err != nil {
		return fmt.Errorf("%w: %w", ErrStorage, err)
	}
	a.record.Store(&rec)
	return nil
}

var errBeforeAdmission = errors.New("this node joined the cluster later")
