package placement

// Primary gives all workloads to the instance that joined first; the others are standbys. When
// that instance leaves or drains, the next earliest takes over. A newcomer never displaces it.
//
// A workload that the first instance cannot take (see [Problem.Takes]) goes to the earliest
// instance that can. Pins take precedence. Weights, capacities, zones and failures are
// ignored.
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
