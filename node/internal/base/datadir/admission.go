package datadir

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// AdmissionFile holds the AdmissionRecord.
const AdmissionFile = "joined.json"

// AdmissionRecord is the point at which a node without a log joined its cluster.
//
// The node's ID may have belonged to a voter whose data directory is lost. Peers
// that have been cut off since then still count that voter, and the start of the
// log still shows it. So the node ignores leaders and candidates before Term, and
// does not vote, even for itself, until its log has reached Index.
type AdmissionRecord struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"`
	Index     uint64 `json:"index"`
	Term      uint64 `json:"term"`
}

// Admission keeps the record in the data directory.
type Admission struct {
	dir    *Dir
	Record atomic.Pointer[AdmissionRecord]
}

// OpenAdmission loads the record from d. It ignores the record of another cluster.
func OpenAdmission(d *Dir, clusterID string) (*Admission, error) {
	a := &Admission{dir: d}
	var rec AdmissionRecord
	found, err := d.Read(AdmissionFile, &rec)
	if found && rec.ClusterID == clusterID {
		a.Record.Store(&rec)
	}
	return a, err
}

// Get returns the record. It is zero for a node that bootstrapped its cluster.
func (a *Admission) Get() AdmissionRecord {
	if rec := a.Record.Load(); rec != nil {
		return *rec
	}
	return AdmissionRecord{}
}

// Set saves rec durably. It must return before the node adopts the cluster.
func (a *Admission) Set(rec AdmissionRecord) error {
	rec.Format = Format
	if err := a.dir.Write(AdmissionFile, rec); err != nil {
		return fmt.Errorf("%w: %w", ErrStorage, err)
	}
	a.Record.Store(&rec)
	return nil
}

// ErrBeforeAdmission rejects a raft request or a vote that the AdmissionRecord rules out.
var ErrBeforeAdmission = errors.New("request predates this node's admission to the cluster")
