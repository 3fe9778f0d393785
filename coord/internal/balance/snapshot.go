package balance

import (
	"maps"
	"math"
	"slices"

	"github.com/miwnode/miwnode/coord/internal/loads"
	"github.com/miwnode/miwnode/coord/placement"
)

const (
	// A workload has fallen if it has dropped below fallFactor times what the group's trend predicts.
	fallFactor = 0.92
	// An instance is no longer behind once it reports recoveryFactor times its load.
	recoveryFactor = 1.15
	// An instance is light if its median workload is below lightFactor times the group's.
	lightFactor = 0.8
	// minUnlike is how many workloads that have no earlier load must be light before that is no coincidence.
	minUnlike = 6
	// A workload is heavy if it has heavyFactor times the median load.
	heavyFactor = 3
)

// snapshot holds the loads of a group at one moment.
type snapshot struct {
	workloads []workload // those that have an eligible owner
	instances map[string]*instance
	order     []string // the IDs of the instances, which are the eligible ones
	mean      float64  // of their loads
}

type workload struct {
	key, owner   string
	load, weight float64
	measured     bool // otherwise the load is that of an average workload
}

type instance struct {
	index          int     // in the Problem
	load, heaviest float64 // of its workloads, measured or not
}

func newSnapshot(p *placement.Problem) snapshot {
	s := snapshot{instances: make(map[string]*instance, len(p.Instances))}
	for i, in := range p.Instances {
		if in.Eligible {
			s.instances[in.ID], s.order = &instance{index: i}, append(s.order, in.ID)
		}
	}
	sizes := p.Loads()
	s.workloads = make([]workload, 0, len(sizes))
	for w, i := range p.Current {
		if sizes == nil || i == placement.None || !p.Instances[i].Eligible {
			continue
		}
		id := p.Instances[i].ID
		owner := s.instances[id]
		owner.load += sizes[w]
		s.mean += sizes[w] / float64(len(s.order))
		owner.heaviest = max(owner.heaviest, sizes[w])
		in := &p.Workloads[w]
		s.workloads = append(s.workloads, workload{key: in.Key, owner: id, load: sizes[w], weight: loads.Weight(in.Weight), measured: in.Measured})
	}
	return s
}

// due returns the load that an instance has in an even placement.
func (s snapshot) due(id string) float64 { return max(s.mean, s.instances[id].heaviest) }

// overloaded returns the instances that exceed their due by the given fraction.
func (s snapshot) overloaded(fraction float64) []string {
	return slices.DeleteFunc(slices.Clone(s.order), func(id string) bool { return s.instances[id].load <= (1+fraction)*s.due(id) })
}

// excess measures how uneven the loads are. It is the Euclidean norm of what the instances have beyond
// what a rebalancing leaves, as a fraction of the mean.
func (s snapshot) excess() (norm float64) {
	for _, id := range s.order {
		if over := s.instances[id].load - (1+loads.StopExcess)*s.due(id); over > 0 {
			norm = math.Hypot(norm, over/s.mean)
		}
	}
	return norm
}

// shiftedFrom reports whether an instance has left, or its load has changed by shiftFactor.
func (s snapshot) shiftedFrom(earlier snapshot) bool {
	for id, before := range earlier.instances {
		if now := s.instances[id]; now == nil || max(now.load, before.load) > shiftFactor*min(now.load, before.load) {
			return true
		}
	}
	return false
}

// hasRecovered reports whether an instance that was behind at the given load has done more since, or is gone.
func (s snapshot) hasRecovered(id string, load float64) bool {
	in, present := s.instances[id]
	return !present || in.load > recoveryFactor*load
}

// ratios returns the load of the workloads of each instance over their reference loads, and the median of
// them all, which is the group's trend. Without any reference, it compares the workloads by weight.
func (s snapshot) ratios(reference map[string]float64) (byInstance map[string][]float64, trend float64) {
	byInstance = make(map[string][]float64)
	for _, w := range s.workloads {
		before := reference[w.key]
		if len(reference) == 0 {
			before = w.weight
		}
		if before > 0 && w.measured {
			byInstance[w.owner] = append(byInstance[w.owner], w.load/before)
		}
	}
	all := slices.Concat(slices.Collect(maps.Values(byInstance))...)
	if len(all) == 0 {
		return nil, 1
	}
	slices.Sort(all)
	return byInstance, all[len(all)/2]
}

// loads returns what each workload counts for.
func (s snapshot) loads() map[string]float64 {
	all := make(map[string]float64, len(s.workloads))
	for _, w := range s.workloads {
		all[w.key] = w.load
	}
	return all
}

// completed returns reference with a load for each workload that had none.
func (s snapshot) completed(reference map[string]float64) map[string]float64 {
	trend := 1.0
	if len(reference) > 0 {
		_, trend = s.ratios(reference)
	}
	next := make(map[string]float64, len(s.workloads))
	for _, w := range s.workloads {
		if before := reference[w.key]; before > 0 {
			next[w.key] = before
		} else if w.measured && trend > 0 {
			next[w.key] = w.load / trend
		}
	}
	return next
}

// fallen returns the instances whose workloads have all fallen behind those of the others. Among many
// workloads, it allows for a few that have grown. Without any reference, it expects the workloads to be
// alike, unless some are heavy enough to explain the differences.
func (s snapshot) fallen(reference map[string]float64) (ids []string) {
	least := 2
	byInstance, trend := s.ratios(reference)
	if len(reference) == 0 {
		least = minUnlike
		isHeavy := func(w workload) bool { return w.load > heavyFactor*trend*w.weight }
		if slices.ContainsFunc(s.workloads, isHeavy) {
			return nil
		}
	}
	for _, id := range s.order {
		ratios := byInstance[id]
		slices.Sort(ratios)
		if n := len(ratios); n >= least && ratios[n-1-(n-3)/5] < fallFactor*trend {
			ids = append(ids, id)
		}
	}
	return ids
}

// light returns the instances whose typical workload is much lighter than the group's.
func (s snapshot) light() (ids []string) {
	byInstance, median := s.ratios(nil)
	for _, id := range s.order {
		ratios := byInstance[id]
		slices.Sort(ratios)
		if n := len(ratios); n > 0 && ratios[n/2] < lightFactor*median {
			ids = append(ids, id)
		}
	}
	return ids
}
