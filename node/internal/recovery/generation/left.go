package generation

import (
	"errors"
	"os"
	"time"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

const (
	// leftFile records that Node.Leave has stopped the node.
	leftFile = "left.json"
	// leftMemory is longer than a supervisor takes to restart a node.
	leftMemory = 10 * time.Minute
)

// leftRecord is the content of leftFile.
type leftRecord struct {
	Format    int       `json:"format"`
	ClusterID string    `json:"cluster_id"`
	At        time.Time `json:"at"`
}

// RecordLeft keeps the node from voting if it is started again soon.
func (t *Tracker) RecordLeft() error {
	return t.DataDir.Write(leftFile, leftRecord{Format: datadir.Format, ClusterID: t.Ident.ClusterID(), At: t.Clock.Wall()})
}

// readLeft notes whether the node has been restarted after Node.Leave.
func (t *Tracker) readLeft() error {
	var left leftRecord
	found, err := t.DataDir.Read(leftFile, &left)
	if found && t.Clock.Wall().Sub(left.At) < leftMemory {
		t.leftCluster = left.ClusterID
	}
	return err
}

// HasLeft reports whether the node has been restarted after it left this cluster. It then does
// not vote, and is removed again when it stops.
func (t *Tracker) HasLeft() bool {
	return t.leftCluster != "" && t.leftCluster == t.Ident.ClusterID()
}

// ForgetLeft lets the next start vote again.
func (t *Tracker) ForgetLeft() {
	if err := os.Remove(t.DataDir.Path(leftFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Log.Warn("cannot remove "+leftFile, "err", err)
	}
}
