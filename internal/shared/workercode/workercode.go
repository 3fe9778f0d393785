// Package workercode holds the rules about worker code that the catalog, the HTTP API and the
// CLI share.
package workercode

import (
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
)

// minCopyRate is the slowest copy to one voter that default timeouts allow for, in bytes per
// second. A 50 Mbit/s link carries eleven such copies at once.
const minCopyRate = 512 << 10

// CopyTime returns the time to add to a default timeout for copying size bytes to the voters.
func CopyTime(size int64) time.Duration { return time.Duration(size/minCopyRate) * time.Second }

// Previous returns the last code that w loaded and that differs from its current code, or nil. For a
// function, the history does not show whether the load succeeded.
func Previous(w *fsm.Worker) *fsm.Source {
	if w.Current == nil {
		return nil
	}
	for i, s := range slices.Backward(w.History) {
		if s.Size > 0 && s.SHA256 != w.Current.SHA256 || w.Runtime == fsm.RuntimeFunc && s.Text != w.Current.Text {
			return &w.History[i]
		}
	}
	return nil
}

// Referenced returns the digests, in hex, that workers run, load or have in their history.
func Referenced(v *fsm.View) map[string]bool {
	names := make(map[string]bool)
	for w := range v.Workers("") {
		for _, src := range []*fsm.Source{w.Current, w.Next} {
			if src != nil {
				names[src.SHA256] = true
			}
		}
		for i := range w.History {
			names[w.History[i].SHA256] = true
		}
	}
	return names
}
