package autorecover

import (
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

const observedFile = "observed.json"

// Observed is what a node remembers for a recovery even after it has restarted, with or without its state.
type Observed struct {
	Format int `json:"format"`
	// See nodepb.SurveyReply.
	ListedVoters []string `json:"listed_voters,omitempty"`
	SeenFloor    uint64   `json:"seen_floor,omitempty"`
	Substitute   bool     `json:"substitute,omitempty"` // the next start counts as a replacement
	Coverage     Coverage `json:"coverage,omitzero"`
	// Recoverable means that a node of the cluster may have the setting, even if this one does not.
	Recoverable bool `json:"recoverable,omitempty"`
}

// Observations stores an Observed. It is safe for concurrent use.
type Observations struct {
	dir     *datadir.Dir
	mu      sync.Mutex // held during an update
	current atomic.Pointer[Observed]
}

// OpenObservations loads the observations in d.
func OpenObservations(d *datadir.Dir) (*Observations, error) {
	o := &Observations{dir: d}
	o.current.Store(&Observed{Format: datadir.Format})
	_, err := d.Read(observedFile, o.current.Load())
	return o, err
}

// Get returns the stored value. It does not wait for the disk.
func (o *Observations) Get() Observed { return *o.current.Load() }

// Update durably stores the changes that edit makes, if any.
func (o *Observations) Update(edit func(*Observed)) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	next := o.Get()
	if edit(&next); reflect.DeepEqual(next, o.Get()) {
		return nil
	}
	if err := o.dir.Write(observedFile, next); err != nil {
		return err
	}
	o.current.Store(&next)
	return nil
}
