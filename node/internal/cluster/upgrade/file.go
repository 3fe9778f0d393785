package upgrade

import (
	"time"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// fileName is the file that carries a Timer over a restart.
const fileName = "upgrade.json"

// Start identifies one start of a member.
type Start struct {
	ClusterID string `json:"cluster_id"`
	Boot      uint64 `json:"boot"`
	Version   uint32 `json:"version"` // the newest state version that it supports
}

type record struct {
	Format int `json:"format"`
	Start
	Elapsed time.Duration `json:"elapsed_ns"`
}

// Save stores the time of a Timer for the start that follows s.
func Save(dir *datadir.Dir, s Start, elapsed time.Duration) error {
	return dir.Write(fileName, record{datadir.Format, s, elapsed})
}

// Load returns the time that the start directly before s has saved, or 0. A time from any earlier
// start is void, because an older release may have run since.
func Load(dir *datadir.Dir, s Start) time.Duration {
	s.Boot--
	var r record
	if found, _ := dir.Read(fileName, &r); !found || r.Start != s { // a damaged file only restarts the delay
		return 0
	}
	return r.Elapsed
}
