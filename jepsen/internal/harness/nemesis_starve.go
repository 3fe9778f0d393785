package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/miwnode/miwnode/internal/platform/localcluster"
)

// The faults that starve a node of CPU time. Each has a variant for all nodes.
const (
	faultThrottle = "throttle" // Step.Amount is the share of a core
	faultBusy     = "busy"     // Step.Amount is the number of goroutines, on a quarter of a core
)

const (
	verbThrottle Verb = "throttle" // limit the CPU time of a node, its guard and its commands
	verbBusy     Verb = "busy"     // run busy goroutines in the node's process
)

var errNoStarvation = errors.New("only a torture run can limit CPU time")

func starveFaults() []Fault {
	throttle := Fault{Name: faultThrottle, Needs: []Verb{verbThrottle}, Draw: func(rng *rand.Rand, s *Step) { s.Amount = 0.02 + 0.08*rng.Float64() }}
	busy := Fault{Name: faultBusy, Needs: []Verb{verbThrottle, verbBusy}, Draw: func(rng *rand.Rand, s *Step) { s.Amount = float64(int(4) << rng.IntN(5)) }}
	variant := func(f Fault, suffix string, weight int, hits func(*Nemesis, Step) []string) Fault {
		each := func(do func(h *harness, node string, s Step) error) func(context.Context, *Nemesis, Step) error {
			return func(_ context.Context, n *Nemesis, s Step) (err error) {
				h, ok := n.C.(*harness)
				if !ok {
					return errNoStarvation
				}
				for _, node := range hits(n, s) {
					err = errors.Join(err, do(h, node, s))
				}
				return err
			}
		}
		f.Name, f.Weight, f.Hits = f.Name+suffix, weight, hits
		f.Inject, f.Heal = each((*harness).starve), each((*harness).endStarvation)
		return f
	}
	return []Fault{
		variant(throttle, "", 2, hitsNode), variant(throttle, "-all", 1, hitsAll),
		variant(busy, "", 4, hitsNode), variant(busy, "-all", 3, hitsAll),
	}
}

// starve starves a node's current process. Of overlapping faults, the latest applies until all
// have ended.
func (h *harness) starve(node string, s Step) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.starved[node]++
	pid, share, goroutines := h.Pid(node), s.Amount, 0
	if pid == 0 || h.ending { // an aborted run may have removed its cgroups already
		return nil
	}
	if strings.HasPrefix(s.Fault, faultBusy) {
		share, goroutines = 0.25, int(s.Amount)
	}
	if err := h.limits.Set(node, pid, share); err != nil {
		return err
	}
	return localcluster.SetBusy(h.dir, pid, goroutines)
}

func (h *harness) endStarvation(node string, _ Step) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.starved[node]--; h.starved[node] > 0 || h.ending {
		return nil
	}
	return errors.Join(localcluster.SetBusy(h.dir, h.Pid(node), 0), h.limits.Remove(node))
}
