package autorecover

import (
	"reflect"
	"sync"

	"github.com/miwnode/miwnode/node/internal/datadir"
)

const observedFile = "observed.json"

// Observed is what a node reports in surveys even after it has restarted, with or without its state.
type Observed struct {
	Format int `json:"format"`
	// See nodepb.SurveyReply.
	ListedVoters []string `json:"listed_voters,omitempty"`
	SeenFloor    uint64   `json:"seen_floor,omitempty"`
	Substitute   bool     `json:"substitute,omitempty"` // the next start counts as a replacement
}

// Observations stores an Observed. It is safe for concurrent use.
type Observations struct {
	dir     *datadir.Dir
	mu      sync.Mutex
	current Observed
}

// OpenObservations loads the observations in d.
func OpenObservations(d *datadir.Dir) (*Observations, error) {
	o := &Observations{dir: d, current: Observed{Format: datadir.Format}}
	_, err := d.Read(observedFile, &o.current)
	return o, err
}

// Get returns the stored value.
func (o *Observations) Get() Observed {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.current
}

// Update durably stores the changes that edit makes, if any.
func (o *Observations) Update(edit func(*Observed)) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	next := o.current
	if edit(&next); reflect.DeepEqual(next, o.current) {
		return nil
	}
	if err := o.dir.Write(observedFile, next); err != nil {
		return err
	}
	o.current = next
	return nil
}
