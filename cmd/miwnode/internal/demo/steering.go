package demo

import "github.com/miwnode/miwnode/fsm"

// suspended returns the workloads that the user keeps from running: those that are paused, or
// all of them if every instance is drained or cordoned.
func suspended(v *fsm.View) (workloads []string) {
	accepting, refusing := countInstances(v)
	for _, g := range demoGroups {
		for _, key := range g.workloads {
			if accepting == 0 && refusing > 0 || workload(v, g.name, key).Pause != nil {
				workloads = append(workloads, g.name+"/"+key)
			}
		}
	}
	return workloads
}

// steered reports whether a drain, cordon, pin or pause affects where the workloads run.
func steered(v *fsm.View) bool {
	for _, g := range demoGroups {
		for _, key := range g.workloads {
			if w := workload(v, g.name, key); w.Pin != nil || w.Pause != nil {
				return true
			}
		}
	}
	_, refusing := countInstances(v)
	return refusing > 0
}

// countInstances counts the instances that accept work, and those that refuse it.
func countInstances(v *fsm.View) (accepting, refusing int) {
	for s := range v.Instances() {
		if s.Draining() || s.Cordoned() {
			refusing++
		} else {
			accepting++
		}
	}
	return accepting, refusing
}

// workload returns the zero Workload if the group has not declared the key yet.
func workload(v *fsm.View, group, key string) (w fsm.Workload) {
	if g, ok := v.Group(group); ok {
		w, _ = g.Workload(key)
	}
	return w
}
