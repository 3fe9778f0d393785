package demo

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/cli"
)

// timeline prints the demo's messages, each with the time since the start.
type timeline struct {
	out   io.Writer
	began time.Time

	mu sync.Mutex
}

func (n *timeline) printf(format string, args ...any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fmt.Fprintf(n.out, "%7.3fs  %s\n", time.Since(n.began).Seconds(), fmt.Sprintf(format, args...))
}

// observer records every start and end of a run on one clock, so it detects any overlap.
type observer struct {
	out     *timeline
	changed chan struct{} // signals that a run started or ended
	moved   chan string   // names of the nodes that start demoMail

	mu        sync.Mutex
	histories map[string]*workloadHistory // by group/workload
	runs      int
	overlaps  int
	recent    []takeover // since the last summary
	longest   time.Duration
	gaps      int
}

// workloadHistory holds the observed runs of one workload.
type workloadHistory struct {
	running []*observedRun // current runs
	last    *observedRun   // the run that ended last
	// suspended reports that the user has kept the workload from running since its last run, so
	// that the gap says nothing about the cluster.
	suspended bool
}

// takeover is a run that started after another run of the workload had ended.
type takeover struct {
	workload string
	gap      time.Duration
}

type observedRun struct {
	o        *observer
	workload string
	node     string
	token    uint64
	ended    time.Time
}

func newObserver(out *timeline, workloads []string) *observer {
	o := &observer{out: out, changed: make(chan struct{}, 1), moved: make(chan string, 64), histories: map[string]*workloadHistory{}}
	for _, w := range workloads {
		o.histories[w] = &workloadHistory{}
	}
	return o
}

// begin records the start of a run.
func (o *observer) begin(workload, node string, token uint64) *observedRun {
	o.mu.Lock()
	defer o.mu.Unlock()
	began := time.Now()
	t, r := o.histories[workload], &observedRun{o: o, workload: workload, node: node, token: token}
	o.runs++
	switch {
	case len(t.running) > 0:
		o.overlaps++
		o.out.printf("OVERLAP: %s started %s while %s still runs it", node, workload, t.running[0].node)
	case t.last != nil && !t.suspended:
		gap := began.Sub(t.last.ended)
		o.recent = append(o.recent, takeover{workload, gap})
		o.longest, o.gaps = max(o.longest, gap), o.gaps+1
	}
	if t.last != nil && token <= t.last.token && node != t.last.node {
		o.overlaps++
		o.out.printf("TOKEN DID NOT INCREASE: %s has %d after %d", workload, token, t.last.token)
	}
	t.running, t.suspended = append(t.running, r), false
	if workload == demoMail {
		select {
		case o.moved <- node:
		default: // the channel is no longer being read
		}
	}
	o.wake()
	return r
}

// end records the end of a run.
func (r *observedRun) end() {
	o := r.o
	o.mu.Lock()
	defer o.mu.Unlock()
	r.ended = time.Now()
	t := o.histories[r.workload]
	t.running = slices.DeleteFunc(t.running, func(x *observedRun) bool { return x == r })
	t.last = r
	o.wake()
}

// suspend excludes the current gaps of the workloads from the measurements.
func (o *observer) suspend(workloads []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range workloads {
		if t := o.histories[w]; len(t.running) == 0 {
			t.suspended = true
		}
	}
}

func (o *observer) wake() {
	syncutil.Notify(o.changed) // a signal is already pending
}

// owner returns the node that runs the workload, or "" if none does.
func (o *observer) owner(workload string) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := o.histories[workload]; len(t.running) > 0 {
		return t.running[0].node
	}
	return ""
}

// summary describes the current owners and the takeovers since the last call.
func (o *observer) summary() (lines []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, g := range demoGroups {
		has := map[string][]string{}
		for _, w := range g.workloads {
			node := "none"
			if t := o.histories[g.name+"/"+w]; len(t.running) > 0 {
				node = t.running[0].node
			}
			has[node] = append(has[node], w)
		}
		var parts []string
		for _, node := range slices.Sorted(maps.Keys(has)) {
			parts = append(parts, node+": "+strings.Join(has[node], " "))
		}
		lines = append(lines, fmt.Sprintf("  %-7s  %s", g.name, strings.Join(parts, "   ")))
	}
	if len(o.recent) > 0 {
		longest := time.Duration(0)
		for _, t := range o.recent {
			longest = max(longest, t.gap)
		}
		lines = append(lines, fmt.Sprintf("  takeovers: %d; longest gap: %s", len(o.recent), cli.ShortDuration(longest)))
		o.recent = nil
	}
	return lines
}

func (o *observer) totals() (runs int, gaps string, overlaps int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	gaps = "no gap to measure"
	if o.longest > 0 {
		gaps = fmt.Sprintf("%d of them takeovers, longest gap %s", o.gaps, cli.ShortDuration(o.longest))
	}
	return o.runs, gaps, o.overlaps
}

// close counts the gaps that are still open at the end of the demo.
func (o *observer) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range slices.Sorted(maps.Keys(o.histories)) {
		t := o.histories[w]
		if t.last == nil || len(t.running) > 0 || t.suspended {
			continue
		}
		gap := time.Since(t.last.ended)
		o.longest = max(o.longest, gap)
		o.out.printf("No node has run %s for %s.", w, cli.ShortDuration(gap))
	}
}

// neverRan returns the workloads that never ran, although they were allowed to.
func (o *observer) neverRan() (names []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, w := range slices.Sorted(maps.Keys(o.histories)) {
		if t := o.histories[w]; t.last == nil && len(t.running) == 0 && !t.suspended {
			names = append(names, w)
		}
	}
	return names
}
