package node

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"time"
)

const (
	// leftFile records that Leave has stopped the node.
	leftFile = "left.json"
	// leftMemory is longer than a supervisor takes to restart a node.
	leftMemory = 10 * time.Minute
)

// departure is the state of Leave.
type departure struct {
	requested context.Context // cancelled by request
	request   context.CancelFunc
	removed   atomic.Bool // the leader has confirmed the removal
	cluster   string      // see hasLeft; set by New
}

// leftRecord is the content of leftFile.
type leftRecord struct {
	Format    int       `json:"format"`
	ClusterID string    `json:"cluster_id"`
	At        time.Time `json:"at"`
}

// readLeft notes whether the node has been restarted after Leave.
func (n *Node) readLeft() error {
	var left leftRecord
	found, err := n.dataDir.Read(leftFile, &left)
	if found && n.clock.Wall().Sub(left.At) < leftMemory {
		n.departure.cluster = left.ClusterID
	}
	return err
}

// hasLeft reports whether the node has been restarted after it left this cluster. It then does
// not vote, and is removed again when it stops.
func (n *Node) hasLeft() bool {
	return n.departure.cluster != "" && n.departure.cluster == n.ident.ClusterID()
}

// forgetLeft lets the next start vote again.
func (n *Node) forgetLeft() {
	if err := os.Remove(n.dataDir.Path(leftFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		n.log.Warn("cannot remove "+leftFile, "err", err)
	}
}
