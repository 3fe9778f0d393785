package placement

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// After every assignment and move, no instance comes before the first of a ranking.
func TestRanking_AgreesWithAScan(t *testing.T) {
	for seed := range uint64(100) {
		r := rand.New(rand.NewPCG(seed, 0))
		var p Problem
		for i := range 1 + r.IntN(70) {
			p.Instances = append(p.Instances, InstanceInfo{
				ID: fmt.Sprint(i), Zone: fmt.Sprint(r.IntN(4)), Capacity: float64(r.IntN(5)), Eligible: i == 0 || r.IntN(5) > 0,
			})
		}
		for w := range 50 {
			p.Workloads = append(p.Workloads, WorkloadInfo{Key: fmt.Sprint(w), Weight: float64(1 + r.Uint64N(1+seed%3)), MovedRevision: seed % 2})
		}
		st := newPlacementState(p)
		st.keep()
		eligible := st.byLoad()
		for range 150 {
			if k, to := r.Int32N(50), eligible[r.IntN(len(eligible))]; st.workloads[k].owner < 0 {
				st.put(k, to)
			} else {
				st.move(k, to)
			}
			for n, rank := range []*ranking{&st.receivers, &st.givers, &st.byRoom} {
				first := rank.first(st)
				for _, s := range eligible {
					if s != first && !rank.before(first, s) {
						t.Fatalf("seed %d, ranking %d: the first is %d, but %d comes before it", seed, n, first, s)
					}
				}
			}
		}
	}
}
