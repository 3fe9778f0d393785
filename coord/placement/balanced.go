package placement

// Balanced sorts the workloads by key and gives each instance, in join order, one contiguous
// slice of them. Slice sizes differ by at most one, and earlier instances get the larger
// slices. If there are fewer workloads than instances, the latest instances get none.
//
// Balanced ignores current owners, weights, capacities, zones and failures, so a membership
// change moves about half of all workloads. [Sticky] moves the fewest.
//
// The slices are exact if every instance declared every workload. If an instance cannot take a
// workload of its slice (see [Problem.Takes]), the workload goes to the instance with the
// fewest workloads that can. A draining instance has no slice. Pins take precedence.
type Balanced struct{}

// String returns "balanced".
func (Balanced) String() string { return "balanced" }

// Assign implements [Assigner].
func (Balanced) Assign(p Problem) Assignment {
	result := make(Assignment, len(p.Workloads))
	instances := p.active()
	if len(instances) == 0 {
		return fillNone(result)
	}
	keys := p.KeyOrder()
	base, remainder := len(keys)/len(instances), len(keys)%len(instances)
	counts := make([]int, len(p.Instances))
	var left []int
	for n, i := range instances {
		start := n*base + min(n, remainder)
		count := base
		if n < remainder {
			count++
		}
		for _, w := range keys[start : start+count] {
			switch pin := p.pin(w); {
			case pin != None:
				result[w] = pin
				counts[pin]++
			case p.Takes(i, w):
				result[w] = i
				counts[i]++
			default:
				left = append(left, w)
			}
		}
	}
	for _, w := range left {
		result[w] = None
		for _, i := range instances {
			if (result[w] == None || counts[i] < counts[result[w]]) && p.Takes(i, w) {
				result[w] = i
			}
		}
		if result[w] != None {
			counts[result[w]]++
		}
	}
	return result
}

// active returns the instances that are not draining, in join order.
func (p *Problem) active() []int {
	order := p.JoinOrder()
	active := order[:0]
	for _, i := range order {
		if !p.Instances[i].Draining {
			active = append(active, i)
		}
	}
	return active
}

func fillNone(a Assignment) Assignment {
	for w := range a {
		a[w] = None
	}
	return a
}
