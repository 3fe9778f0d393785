package recovery

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

const (
	// LostFile marks the data directory of a node whose cluster has lost to a rival.
	LostFile = "lost.json"
	// discardedDir holds the latest state that an ephemeral node has set aside.
	discardedDir = "discarded"
	// formerDir begins the names of the subdirectories that only an operator deletes.
	formerDir = "former-cluster"
)

// LostRecord is the content of LostFile. It names the winner and one of its nodes. A learner that
// has lost all its voters names its own cluster, and no node.
type LostRecord struct {
	Format    int    `json:"format"`
	ClusterID string `json:"cluster_id"`
	NodeID    string `json:"node_id"`
	Addr      string `json:"addr"`
	HadState  bool   `json:"had_state,omitempty"` // the loser had checkpoints, Once records, paused singletons or workers
}

// lostState reports whether the subdirectory holds a cluster that had state and was given up. A
// learner that is back in the same cluster, current, has lost nothing.
func lostState(d *datadir.Dir, subdir, current string) bool {
	var lost LostRecord
	_, _ = d.Read(filepath.Join(subdir, LostFile), &lost) // most have no such file
	return lost.HadState && (lost.NodeID != "" || lost.ClusterID != current)
}

// SetAside returns the subdirectories that hold the state of clusters that the node has given up.
// current is the ID of its cluster.
func SetAside(d *datadir.Dir, current string) (subdirs []string) {
	entries, _ := os.ReadDir(d.Root) // Dir.Watch reports a directory that is gone
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), formerDir) && lostState(d, e.Name(), current) {
			subdirs = append(subdirs, e.Name())
		}
	}
	return subdirs
}

// resetRecord is the content of datadir.ResetFile, which makes the next start set the node's state aside.
type resetRecord struct {
	Format int    `json:"format"`
	Keep   string `json:"keep"` // subdirectory for the former files

	Reserve   bool `json:"reserve,omitempty"`   // see MarkReserve
	Reinstate bool `json:"reinstate,omitempty"` // see MarkReinstate
}

// MarkReset makes the next start on d begin without a cluster. The former state moves to a
// subdirectory, which for an ephemeral node replaces that of the previous reset, unless SetAside
// is to list it.
func MarkReset(d *datadir.Dir, ephemeral bool) error {
	keep := unusedName(d, formerDir)
	if ephemeral && !lostState(d, ".", "") {
		keep = discardedDir
		if err := os.RemoveAll(d.Path(keep)); err != nil {
			return err
		}
	}
	return d.Write(datadir.ResetFile, resetRecord{Format: datadir.Format, Keep: keep})
}

// FinishReset carries out the reset that was requested, if any. It returns the subdirectory to which
// it has moved the former state, or "". The node keeps its ID and its peers' addresses. Every step
// can be repeated after a crash.
func FinishReset(d *datadir.Dir, now time.Time, opts Options) (kept string, err error) {
	var reset resetRecord
	if found, err := d.Read(datadir.ResetFile, &reset); !found {
		return "", err
	}
	var ident datadir.IdentityRecord
	if _, err := d.Read(datadir.IdentityFile, &ident); err != nil {
		return "", err
	}
	var steps []func() error
	if reset.Reinstate {
		if steps, err = reinstateSteps(d, reset, ident); err != nil {
			return "", err
		}
	} else if kept = d.Path(reset.Keep); ident.ClusterID != "" {
		more := []string{datadir.ActivityFile}
		if reset.Keep != discardedDir { // the node would delete the code that its new cluster does not use
			more = append(more, artifactsDir)
		}
		// The next cluster may have known this ID with another directory; see datadir.OpenIdentity.
		ident.Boot = max(ident.Boot, uint64(max(0, now.UnixMilli())))
		ident.ClusterID, ident.Committed, ident.Directory = "", false, ""
		steps = append(keepSteps(d, reset.Keep, more...), func() error { return d.Write(datadir.IdentityFile, ident) })
	}
	if reset.Reserve {
		kept = d.Path(reserveDir)
		steps = append(steps, func() error { return reserveIfBetter(d) })
	}
	if err := opts.run(append(steps, func() error { return removeAll(d, datadir.ResetFile) })...); err != nil {
		return "", fmt.Errorf("move the state in %s: %w", d.Root, err)
	}
	return kept, nil
}
