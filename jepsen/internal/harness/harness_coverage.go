package harness

import (
	"context"
	"slices"
	"time"
)

// coverUnseen injects single faults into the healed cluster for checks that have no
// evidence yet, and returns the steps. A random schedule may fill only the disks of
// nodes that are down, or overlap every handover with another fault.
func (h *harness) coverUnseen(ctx context.Context, n *Nemesis) (steps []Step) {
	const tries = 4
	for _, need := range []struct {
		check func(*History) Verdict
		fault string
	}{{checkHandOver, faultDrain}, {checkBounds, faultDrain}, {checkDiskTrouble, FaultDisk}} {
		for try := range tries {
			if ctx.Err() != nil || n.fault(need.fault) == nil || need.check(h.r.snapshot().indexed()).Checked > 0 {
				break
			}
			h.t.setStage("adding faults for checks without evidence")
			owner, err := h.awaitOwner(ctx, "g/"+tortureGroup[0])
			if err != nil {
				return steps // the recovery and take-over checks report it
			}
			// Each try lasts longer, because filling a disk takes seconds on a busy machine.
			s := Step{At: time.Second, For: writesFailAfter + time.Duration(1+3*try)*time.Second, Fault: need.fault, Node: owner}
			at := h.r.Now() - h.t.began
			n.Run(ctx, []Step{s})
			s.At += at
			steps = append(steps, s)
		}
	}
	return steps
}

// awaitOwner waits until all nodes are ready and returns the one that ran key last.
func (h *harness) awaitOwner(ctx context.Context, key string) (node string, err error) {
	ctx, cancel := context.WithTimeout(ctx, h.t.TTL+30*time.Second)
	defer cancel()
	if err := h.WaitReady(ctx, h.present()...); err != nil {
		return "", err
	}
	run, err := h.obs.Started(ctx, key, 0)
	return run.Node, err
}

// snapshot copies the part of the history so far that coverUnseen checks. Its events are unordered.
func (r *Recorder) snapshot() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	events := make([]Event, 0, len(r.events))
	for _, e := range r.events {
		events = append(events, *e)
	}
	return &History{
		Meta: r.h.Meta, Runs: slices.Clone(r.h.Runs), Events: events,
		Windows: slices.Clone(r.h.Windows), Troubles: slices.Clone(r.h.Troubles),
	}
}
