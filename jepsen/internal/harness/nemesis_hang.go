package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"
)

// faultHang makes a run stop its heartbeats for good. Its window lasts until the key runs again,
// because the retry may have to wait for a backoff. Only the liveness check applies meanwhile.
const faultHang = "hang"

const verbHang Verb = "hang"

var errNoHangs = errors.New("the work of this cluster has no stall timeout")

// hanger is a Cluster whose work can hang.
type hanger interface {
	// Hang hangs the current run of key, if there is one.
	Hang(key string, ignoresStop bool)
}

func HangFaults() []Fault {
	fault := func(name string, ignoresStop bool) Fault {
		return Fault{
			Name: name, Needs: []Verb{verbHang}, Weight: 10, Late: true,
			Draw: func(rng *rand.Rand, s *Step) { s.Node, s.Other, s.Amount = "", "", rng.Float64() }, // selects the key
			Inject: func(_ context.Context, n *Nemesis, s Step) error {
				c, ok := n.C.(hanger)
				if !ok {
					return errNoHangs
				}
				keys := slices.DeleteFunc(slices.Clone(n.R.h.Meta.Bounds.Wanted), isBulkKey) // those have no stall timeout
				c.Hang(keys[int(s.Amount*float64(len(keys)))], ignoresStop)
				return nil
			},
		}
	}
	return []Fault{fault(faultHang, false), fault("deadlock", true)}
}

// Listing is the work that one node's status listed as needing attention.
type Listing struct {
	Node string        `json:"node"`
	At   time.Duration `json:"at"`
	Keys []string      `json:"keys"`
}

// Listed records a node's list, unless it is empty.
func (r *Recorder) Listed(node string, keys []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed && len(keys) > 0 {
		r.h.Listings = append(r.h.Listings, Listing{Node: node, At: r.Now(), Keys: keys})
	}
}

// Hang records that the run makes no more progress.
func (h *RunHandle) Hang() {
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	h.run.Hung = h.r.Now()
}
