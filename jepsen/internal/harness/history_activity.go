package harness

import (
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// Activity counts what the Go clients did, and the requests that each HTTP fault hit. It shows
// which paths a run has tested.
type Activity map[string]int

// The names in an activity, besides those of the faults.
const (
	countLeases           = "lease-runs"
	countWorkloads        = "workload-runs"
	countInherited        = "inherited-grants"
	countRefused          = "refused-acquires"
	countCancelled        = "cancelled-acquires"
	countLongWaits        = "long-waits"
	countLost             = "lost-leases"
	countRevoked          = "revoked-leases"
	countMoved            = "moved-leases"
	countWriteBatches     = "write-batches"      // with several items
	countKeepAliveBatches = "keep-alive-batches" // with several items
	countDeltas           = "keep-alive-deltas"
)

func (a Activity) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(a)) {
		all = append(all, fmt.Sprintf("%s %d", name, a[name]))
	}
	return strings.Join(all, ", ")
}

// count adds one to a counter of the history's activity.
func (r *Recorder) count(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return
	}
	if r.h.activity == nil {
		r.h.activity = Activity{}
	}
	r.h.activity[name]++
}

// countResponse counts a response that a client has received in full.
func (r *Recorder) countResponse(req HTTPRequest, resp HTTPResponse) {
	if resp.Status != http.StatusOK {
		return
	}
	if req.Head.URL.Path == "/v1/batch" && bytes.Count(req.Body, []byte(`"session_id":`)) > 1 {
		if bytes.Contains(req.Body, []byte(`"keepalive":`)) {
			r.count(countKeepAliveBatches)
		} else {
			r.count(countWriteBatches)
		}
	}
	if bytes.Contains(resp.Body, []byte(`"since":`)) {
		r.count(countDeltas)
	}
}

// Activity returns what the Go clients did.
func (h *History) Activity() Activity { return h.activity }

// ActivityNames returns everything that an Activity counts.
func ActivityNames() []string {
	names := []string{
		countLeases, countWorkloads, countInherited, countRefused, countCancelled, countLongWaits,
		countLost, countRevoked, countMoved, countWriteBatches, countKeepAliveBatches, countDeltas,
	}
	for _, f := range SimHTTPFaults() {
		names = append(names, f.Name)
	}
	return names
}
