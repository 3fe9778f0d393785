package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/platform/runreport"
)

// bulkGroup is the group of Torture.Keys. Its work runs inside the nodes' processes.
const bulkGroup = "bulk"

func bulkKey(i int) string      { return fmt.Sprintf("%s/%d", bulkGroup, i) }
func isBulkKey(key string) bool { return strings.HasPrefix(key, bulkGroup+"/") }

// listenToProcess records the runs that a node's process reports, until it exits.
func (o *Observer) listenToProcess(proc string, lines *bufio.Scanner) {
	node, _, _ := strings.Cut(proc, "/")
	runs, lastValid := map[int]Run{}, map[int]time.Duration{}
	var alive, lastStart time.Duration
	count := func(key string, delta int) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.open[key] += delta
		o.bulk[node] += delta
	}
	stop := func(id int, at time.Duration, end string) {
		run := runs[id]
		run.Stop, run.End = max(run.Start, at), end
		if valid, lost := lastValid[id]; lost {
			if paused := o.r.firstPause(node, valid); paused < run.Stop {
				run.Stop, run.End = paused, "paused"
			}
		}
		delete(runs, id)
		delete(lastValid, id)
		o.r.AddRun(run)
		count(run.Key, -1)
	}
	for lines.Scan() {
		var m runreport.Message
		if err := json.Unmarshal(lines.Bytes(), &m); err != nil {
			o.r.Notef(node, "cannot decode the report of a run: %v", err)
			continue
		}
		switch at := m.At - o.mono; m.Kind {
		case runreport.Start:
			if at-lastStart > time.Second {
				select {
				case o.receiving <- node:
				default:
				}
			}
			runs[m.Run], lastStart = Run{Proc: proc, Node: node, Key: m.Key, Token: m.Token, Start: at}, at
			count(m.Key, 1)
		case runreport.Invalid:
			lastValid[m.Run] = at
		case runreport.Stop:
			stop(m.Run, at, "returned")
		case runreport.Alive:
			alive = at
		}
	}
	for id := range runs {
		stop(id, alive, "killed")
	}
}

// firstPause returns the first instant, not before since, at which a node was paused or starved, or
// Never. No guard stops the work inside such a process, so it has to check its lease.
func (r *Recorder) firstPause(node string, since time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := Never
	for _, w := range r.h.Windows {
		starves := strings.HasPrefix(w.Fault, faultThrottle) || strings.HasPrefix(w.Fault, faultBusy)
		if w.To >= since && (w.pauses() || starves) && slices.Contains(w.Nodes, node) {
			first = min(first, max(w.From, since))
		}
	}
	return first
}

// pauseReceivers now and then pauses a node just as it starts the first of many runs, until ctx is
// done. That takes milliseconds, so a scheduled pause would hardly ever hit it.
func (h *harness) pauseReceivers(ctx context.Context, rng *rand.Rand) {
	for sleep(ctx, draw(rng, 5*time.Second, 20*time.Second)) {
		select {
		case node := <-h.obs.receiving:
			healed := h.r.Fault(faultShortPause, []string{node}, node+" is paused while it receives grants")
			h.Pause(node)
			sleep(ctx, draw(rng, shortPauseMin, shortPauseMax))
			h.Resume(node)
			healed()
		case <-ctx.Done():
		}
	}
}

// goroutinesPerRun is how many goroutines a Coordinator needs for a run. Gauges omit those of the
// bulk group, because the leak check compares nodes whose shares may differ.
const goroutinesPerRun = 2

func (o *Observer) bulkRuns(node string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bulk[node]
}

// awaitBalance gives the moves of the bulk group time to finish. After failed runs, the planner
// may leave the shares uneven for minutes.
func (h *harness) awaitBalance(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	nodes := h.present()
	lacksWork := func(node string) bool { return h.obs.bulkRuns(node) < h.t.Keys/len(nodes) }
	for slices.ContainsFunc(nodes, lacksWork) {
		if !sleep(ctx, 100*time.Millisecond) {
			h.r.Notef("", "group %s is not balanced", bulkGroup)
			return
		}
	}
}
