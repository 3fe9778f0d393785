package recovery

import (
	"cmp"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

const (
	// provisionalFile marks a generation that has granted nothing yet. It may be a trial or a mistake,
	// so it gives way to an earlier generation that has a quorum.
	provisionalFile = "provisional.json"
	// originFile describes the automatic recovery that began a generation.
	originFile = "recovered.json"
)

type provisionalRecord struct {
	Format int      `json:"format"`
	Addrs  []string `json:"addrs,omitempty"` // of the members in the backup
}

type originRecord struct {
	Format     int                `json:"format"`
	ClusterID  string             `json:"cluster_id"`
	Generation *nodepb.Generation `json:"generation"`
}

// Current keeps what a node knows about its generation. The methods take the cluster ID, because a
// recovery changes it while the node runs.
type Current struct {
	dir       *datadir.Dir
	confirmed atomic.Value // the cluster ID that is known not to be provisional
	origin    atomic.Pointer[originRecord]

	mu     sync.Mutex // held while the files change
	marked string     // the cluster ID for which provisionalFile exists
}

// OpenCurrent loads the generation in d. If that is provisional, it also returns the addresses of the
// members in the backup that it was restored from.
func OpenCurrent(d *datadir.Dir, clusterID string) (c *Current, addrs []string, err error) {
	c = &Current{dir: d}
	var record provisionalRecord
	provisional, err := d.Read(provisionalFile, &record)
	if provisional {
		c.marked = clusterID
	} else {
		c.Confirm(clusterID)
	}
	var origin originRecord
	_, originErr := d.Read(originFile, &origin)
	c.origin.Store(&origin)
	return c, record.Addrs, cmp.Or(err, originErr)
}

// Provisional reports whether the generation gives way to an earlier one with a quorum.
func (c *Current) Provisional(clusterID string, lastToken uint64) bool {
	return c.confirmed.Load() != clusterID && Floor(clusterID) > 0 && lastToken <= Floor(clusterID)
}

// Confirm makes the generation replace all earlier ones. Save makes that durable.
func (c *Current) Confirm(clusterID string) { c.confirmed.Store(clusterID) }

// Save removes the mark of a generation that is no longer provisional.
func (c *Current) Save(clusterID string, lastToken uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.marked == "" || c.marked != clusterID || c.Provisional(clusterID, lastToken) {
		return nil
	}
	c.marked = ""
	return removeAll(c.dir, provisionalFile)
}

// Describe returns what a node that joins inherits.
func (c *Current) Describe(clusterID string, lastToken uint64) *nodepb.Generation {
	g := &nodepb.Generation{}
	if origin := c.origin.Load(); origin.ClusterID == clusterID {
		proto.Merge(g, origin.Generation)
	}
	g.Provisional = c.Provisional(clusterID, lastToken)
	return g
}

// LastConfirmed returns the latest generation that is known not to be provisional, or "".
func (c *Current) LastConfirmed(clusterID string, lastToken uint64) string {
	if g := c.Describe(clusterID, lastToken); g.Provisional {
		return g.YieldsTo
	}
	return clusterID
}

// Inherit durably records the generation that the node enters.
func (c *Current) Inherit(clusterID string, g *nodepb.Generation) error {
	if Floor(clusterID) == 0 {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.GetRecoveredBy() != "" {
		origin := &originRecord{datadir.Format, clusterID, g}
		if err := c.dir.Write(originFile, origin); err != nil {
			return err
		}
		c.origin.Store(origin)
	}
	if !g.GetProvisional() {
		c.Confirm(clusterID)
		return removeAll(c.dir, provisionalFile)
	}
	c.confirmed.CompareAndSwap(clusterID, "") // a crash came before the mark was written
	c.marked = clusterID
	return c.dir.Write(provisionalFile, provisionalRecord{Format: datadir.Format})
}
