package harness

import (
	"fmt"
	"time"
)

// This file holds the observations that exist only for real processes.

// Gauge is a sample of the resources used by a node's process.
type Gauge struct {
	Node string        `json:"node"`
	Boot int           `json:"boot"` // how many times the node had been started
	At   time.Duration `json:"at"`
	// When is the phase of the run. Before and After are sampled with the cluster idle.
	When       GaugeTime `json:"when"`
	Goroutines int       `json:"goroutines"` // -1 if the node does not report it
	Handles    int       `json:"handles"`    // open files and sockets
	Threads    int       `json:"threads"`
	Memory     int64     `json:"memory"` // resident bytes
}

// GaugeTime is the phase of a run, relative to the faults, in which a Gauge was sampled.
type GaugeTime string

const (
	Before GaugeTime = "before"
	During GaugeTime = "during"
	After  GaugeTime = "after"
)

// Exit is an unexpected exit of a node's process.
type Exit struct {
	Node string        `json:"node"`
	At   time.Duration `json:"at"`
	Code int           `json:"code"`           // -1 if killed by a signal
	Last string        `json:"last,omitempty"` // the last line of its log
}

// Leave is a requested graceful stop of a node.
type Leave struct {
	Node  string        `json:"node"`
	From  time.Duration `json:"from"`
	Took  time.Duration `json:"took"`
	Bound time.Duration `json:"bound"`
	Done  bool          `json:"done"` // if false, the node was killed after Took
}

// Finding is a violation that the harness detected during the run. It fails the named check.
type Finding struct {
	Check string        `json:"check"`
	At    time.Duration `json:"at"`
	What  string        `json:"what"`
}

// Setup describes a run of real processes in enough detail to repeat it.
type Setup struct {
	Command []string  `json:"command"`
	Began   time.Time `json:"began"`
	// Version is the version of the harness, and Tested that of the Binary under test.
	Version string `json:"version"`
	Binary  string `json:"binary"`
	Tested  string `json:"tested"`
	Machine string `json:"machine"`
	Network string `json:"network"`
	// Loopback is the reason why network namespaces were not used.
	Loopback string   `json:"loopback,omitempty"`
	Nemesis  []string `json:"nemesis"`
	// Missing lists the faults and workloads that were unavailable, with the reasons.
	Missing []string `json:"missing,omitempty"`
	// Stopped is set if the run was interrupted.
	Stopped bool              `json:"stopped,omitempty"`
	Timing  map[string]string `json:"timing"` // the nodes' timing flags
}

// notices describes the limitations of the run for the user.
func (s *Setup) notices() (all []string) {
	if s.Loopback != "" {
		all = append(all, "network namespaces are unavailable, using a proxy on loopback: "+s.Loopback)
	}
	for _, m := range s.Missing {
		all = append(all, "skipped: "+m)
	}
	return all
}

// Gauge records a sample of a process's resources.
func (r *Recorder) Gauge(g Gauge) {
	r.update(func() {
		g.At = r.Now()
		r.h.Gauges = append(r.h.Gauges, g)
	})
}

// Exit records an unexpected exit of a node's process.
func (r *Recorder) Exit(e Exit) {
	r.update(func() {
		e.At = r.Now()
		r.h.Exits = append(r.h.Exits, e)
	})
}

// Leave records a graceful stop.
func (r *Recorder) Leave(l Leave) {
	r.update(func() { r.h.Leaves = append(r.h.Leaves, l) })
}

// Found records a violation of the named check.
func (r *Recorder) Found(check, format string, args ...any) {
	r.update(func() {
		r.h.Found = append(r.h.Found, Finding{Check: check, At: r.Now(), What: fmt.Sprintf(format, args...)})
	})
}

// SetUp records the setup of the run.
func (r *Recorder) SetUp(s Setup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Meta.Setup = &s
}
