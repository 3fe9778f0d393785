package generation

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"time"
)

const (
	// LeftFile records that Leave has stopped the node.
	LeftFile = "left.json"
	// leftMemory is longer than a supervisor takes to restart a node.
	leftMemory = 10 * time.Minute
)

// departure is the state of Leave.
type departure struct {
	Requested context.Context // cancelled by request
	Request   context.CancelFunc
	Removed   atomic.Bool // the leader has confirmed the removal
	cluster   string      // see hasLeft; set by New
}

// LeftRecord is the content of leftFile.
type LeftRecord struct {
	Format    int       `json:"format"`
	ClusterID string    `json:"cluster_id"`
	At        time.Time `json:"at"`
}

// ReadLeft notes whether the node has been restarted after Leave.
func (n *State) ReadLeft() error {
	var left LeftRecord
	found, err := n.DataDir.Read(LeftFile, &left)
	if found && n.Clock.Wall().Sub(left.At) < leftMemory {
		n.Departure.cluster = left.ClusterID
	}
	return err
}

// HasLeft reports whether the node has been restarted after it left this cluster. It then does
// not vote, and is removed again when it stops.
func (n *State) HasLeft() bool {
	return n.Departure.cluster != "" && n.Departure.cluster == n.Ident.ClusterID()
}

// ForgetLeft lets the next start vote again.
func (n *State) ForgetLeft() {
	if err := os.Remove(n.DataDir.Path(LeftFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		n.Log.Warn("cannot remove "+LeftFile, "err", err)
	}
}
