package placement

// Primary gives all workloads to the instance that joined first; the others
// stand by. When that one leaves or drains, the next earliest takes over; a
// newcomer never does.
//
// A workload that it can't have (it did not declare it, or is cordoned and does
// not have it) goes to the earliest that can. Pins win. Weights, capacities,
// zones and failures do not count.
type Primary struct{}

// String returns "primary".
func (Primary) String() string { return "primary" }

// Assign implements [Assigner].
func (Primary) Assign(p Problem) Assignment {
	result := fillNone(make(Assignment, len(p.Workloads)))
	instances := p.active()
	for w := range result {
		if result[w] = p.pin(w); result[w] != None {
			continue
		}
		for _, i := range instances {
			if p.Takes(i, w) {
				result[w] = i
				break
			}
		}
	}
	return result
}
