package harness

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Disk faults of the simulation.
const (
	DiskSlow    = "disk-slow"    // each write is delayed
	DiskFailing = "disk-failing" // every write fails
	DiskFull    = "disk-full"    // writes that need more space fail
)

// DiskFailure is a failed disk write in one process, and the process's reaction.
type DiskFailure struct {
	Node string `json:"node"`
	Proc string `json:"proc"`
	What string `json:"what"` // the disk's error
	// At is the time of the first failed write that the node cannot continue without. For a
	// real process it is when the failure became visible from outside.
	At time.Duration `json:"at"`
	// Said is when the process reported the failure, or Never. Saying is its message.
	Said   time.Duration `json:"said"`
	Saying string        `json:"saying,omitempty"`
	// Ended is when the node stopped.
	Ended time.Duration `json:"ended"`
	// Killed is set if the process was killed before it stopped on its own.
	Killed bool `json:"killed,omitempty"`
}

const (
	// reportLimit is how long a node may take to report a failed write.
	reportLimit = time.Second
	// stopLimit is how long beyond a TTL it may take to stop, since it stops its runs first.
	stopLimit = 10 * time.Second
)

// checkDiskTrouble checks that a node reports a failed write promptly, then serves no calls,
// starts work only under earlier grants, and stops. Other checks detect the loss of
// acknowledged writes.
func checkDiskTrouble(h *History) Verdict {
	var faults []string
	for _, t := range h.Troubles {
		prefix := fmt.Sprintf("%s: a write failed at %v (%s)", t.Proc, t.At, t.What)
		switch {
		case t.Killed && t.Ended-t.At <= reportLimit:
			continue // it had no time to report
		case t.Said == Never:
			faults = append(faults, prefix+" and the node never reported it")
			continue
		case t.Said-t.At > reportLimit:
			faults = append(faults, fmt.Sprintf("%s and the node reported it only at %v", prefix, t.Said))
		case !strings.Contains(t.Saying, t.What):
			faults = append(faults, fmt.Sprintf("%s and the node reported %q", prefix, t.Saying))
		}
		limit, grantedBy := h.Meta.Bounds.TTL+stopLimit, t.Said
		if h.Meta.Tier == tierProcesses {
			// SIGSTOP delays a real exit, and events and log lines arrive in any order.
			limit, grantedBy = limit+h.paused(t.Node, t.At, t.Ended), grantedBy+reportLimit
		}
		if !t.Killed && (t.Ended == Never && h.Meta.Length-t.At > limit || t.Ended != Never && t.Ended-t.At > limit) {
			faults = append(faults, fmt.Sprintf("%s and the node had not stopped %v later", prefix, limit))
		}
		for i := range h.Ops {
			if o := &h.Ops[i]; o.Node == t.Node && o.Outcome == OK && o.Call > t.Said && o.Return <= t.Ended {
				faults = append(faults, fmt.Sprintf("%s, but %s of %s, sent to the node at %v, succeeded at %v", prefix, o.Kind, o.Key, o.Call, o.Return))
			}
		}
		for _, r := range h.Runs {
			if r.Proc == t.Proc && r.Start > t.Said && !h.granted(r.Key, r.Token, grantedBy) {
				faults = append(faults, fmt.Sprintf("%s, but %s started on the node at %v", prefix, r.Key, r.Start))
			}
		}
	}
	slices.Sort(faults)
	return NewVerdict(CheckDisk, len(h.Troubles), faults)
}

// granted reports whether the grant had been observed by that time.
func (h *History) granted(key string, token uint64, by time.Duration) bool {
	return slices.ContainsFunc(h.Events, func(e Event) bool { return e.Type == eventGranted && e.Key == key && e.Token == token && e.At <= by })
}

// paused returns how long a node was not scheduled between from and until.
func (h *History) paused(node string, from, until time.Duration) (d time.Duration) {
	for _, w := range h.Windows {
		if w.pauses() && slices.Contains(w.Nodes, node) {
			d += max(0, min(w.To, until, h.Meta.Length)-max(w.From, from))
		}
	}
	return d
}
