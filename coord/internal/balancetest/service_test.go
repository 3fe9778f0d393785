package balancetest

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	tick    = 10 * time.Second
	history = 6 * time.Hour
)

// service describes a group whose load depends on its placement. Its demand does not.
type service struct {
	seed     uint64
	replicas int
	demand   []float64 // the mean of each workload; the mean replica has 1
	capacity float64   // of a healthy replica
	traits   []string

	slow     []slowdown
	restarts map[time.Duration]int // the replica that stops at each time, and is back a tick later
	fair     bool                  // a saturated replica slows only its heaviest workloads, and otherwise all alike
	swell    float64               // if it is above 0, the unit is seconds, which grow with the use of the replica
	noise    float64               // of each report
	zeros    bool                  // an idle workload reports 0

	coldFor  time.Duration // after each start but the first
	coldWork float64       // the work for each unit of demand in that time; 0 if none is served
	batch    time.Duration // the shortest batch; a move loses the work of the current one

	// shapes multiply the demand. If there are none, it is constant.
	shapes []func(w int, at time.Duration) float64
}

type slowdown struct {
	replica  int
	from, to time.Duration
	speed    float64
}

func between(rng *rand.Rand, low, high float64) float64 { return low + (high-low)*rng.Float64() }

func minutes(rng *rand.Rand, low, high float64) time.Duration {
	return time.Duration(between(rng, low, high) * float64(time.Minute)).Truncate(tick)
}

// newService draws a service with at most the given number of replicas.
func newService(seed uint64, mostReplicas int) *service {
	rng := rand.New(rand.NewPCG(seed, 0x62616c))
	s := &service{seed: seed, replicas: int(3 * math.Pow(float64(mostReplicas+1)/3, rng.Float64()*rng.Float64()))}
	s.capacity, s.fair, s.noise = []float64{0.9, 1.05, 1.15, 1.4, 2}[rng.IntN(5)], rng.IntN(3) == 0, between(rng, 0, 0.3)
	s.zeros = rng.IntN(2) == 0
	s.drawDemand(rng)
	maybe := func(chance float64, trait string, draw func(*rand.Rand)) {
		if rng.Float64() < chance {
			s.traits = append(s.traits, trait)
			draw(rng)
		}
	}
	maybe(0.3, "seconds", func(rng *rand.Rand) { s.swell = between(rng, 0.1, 0.9) })
	maybe(0.4, "slow", s.drawSlowdowns)
	maybe(0.35, "cold", func(rng *rand.Rand) {
		s.coldFor, s.coldWork = minutes(rng, 0.5, 8), []float64{0, 1.5, 3, 5}[rng.IntN(4)]
	})
	maybe(0.3, "restarts", func(rng *rand.Rand) {
		s.restarts = map[time.Duration]int{minutes(rng, 2, 20): rng.IntN(s.replicas)}
	})
	maybe(0.2, "batches", func(rng *rand.Rand) { s.batch = minutes(rng, 1, 10) })
	maybe(0.25, "quiet", s.drawQuietHours)
	maybe(0.25, "bursts", s.drawBursts)
	maybe(0.15, "wander", s.drawWander)
	maybe(0.15, "shifts", s.drawShifts)
	return s
}

func (s *service) String() string {
	return fmt.Sprintf("%d replicas of capacity %.2f, %d workloads, %v", s.replicas, s.capacity, len(s.demand), s.traits)
}

// constant reports whether nothing changes after the first 20 minutes.
func (s *service) constant() bool {
	return len(s.shapes) == 0 && !slices.ContainsFunc(s.slow, func(d slowdown) bool { return d.from > 0 })
}

func (s *service) drawDemand(rng *rand.Rand) {
	s.demand = make([]float64, s.replicas*(2+rng.IntN(min(40, 600/s.replicas)))+rng.IntN(s.replicas))
	kind, exponent := rng.IntN(4), between(rng, 0.4, 1.2)
	s.traits = append(s.traits, []string{"equal", "uniform", "zipf", "few heavy"}[kind])
	heavy, total := 1+rng.IntN(min(2*s.replicas, len(s.demand)/2)), 0.0
	for rank, w := range rng.Perm(len(s.demand)) {
		switch s.demand[w] = 1; {
		case kind == 1:
			s.demand[w] = between(rng, 0.1, 2)
		case kind == 2:
			s.demand[w] = math.Pow(float64(rank+1), -exponent)
		case kind == 3 && rank < heavy:
			s.demand[w] = between(rng, 10, 100)
		}
		total += s.demand[w]
	}
	for w := range s.demand {
		s.demand[w] *= float64(s.replicas) / total
	}
}

func (s *service) drawSlowdowns(rng *rand.Rand) {
	for _, replica := range rng.Perm(s.replicas)[:1+rng.IntN(1+s.replicas/3)] {
		d := slowdown{replica: replica, to: history, speed: between(rng, 0.2, 0.9)}
		if rng.IntN(2) == 0 {
			d.from = minutes(rng, 5, 200)
			d.to = d.from + minutes(rng, 20, 400)
		}
		s.slow = append(s.slow, d)
	}
}

// drawQuietHours lets the demand fall for a while, to a fraction or to a trickle in a few workloads.
func (s *service) drawQuietHours(rng *rand.Rand) {
	from, ramp := minutes(rng, -120, 120), tick+minutes(rng, 0, 60)*time.Duration(rng.IntN(2))
	to, level, trickles := from+minutes(rng, 130, 200), between(rng, 0.05, 0.5), rng.IntN(2) == 0
	night := make([]float64, len(s.demand))
	for w := range night {
		if !trickles || rng.IntN(20) == 0 {
			night[w] = level
		}
	}
	s.shapes = append(s.shapes, func(w int, at time.Duration) float64 {
		depth := min(1, max(0, float64(min(at-from, to-at))/float64(ramp)))
		return 1 - depth*(1-night[w])
	})
}

func (s *service) drawBursts(rng *rand.Rand) {
	length := minutes(rng, 0.2, 3) * time.Duration(1+4*rng.IntN(2))
	period, steady := length*time.Duration(3+rng.IntN(13)), between(rng, 0, 0.8)*float64(rng.IntN(2))
	phases := make([]time.Duration, len(s.demand))
	for w := range phases {
		phases[w] = time.Duration(rng.Int64N(int64(period)))
	}
	s.shapes = append(s.shapes, func(w int, at time.Duration) float64 {
		if (at+phases[w])%period < length {
			return steady + (1-steady)*float64(period)/float64(length)
		}
		return steady
	})
}

func (s *service) drawWander(rng *rand.Rand) {
	depth, periods, phases := between(rng, 0.1, 0.6), make([]float64, len(s.demand)), make([]float64, len(s.demand))
	for w := range periods {
		periods[w], phases[w] = between(rng, 10, 240), rng.Float64()
	}
	s.shapes = append(s.shapes, func(w int, at time.Duration) float64 {
		return 1 + depth*math.Sin(2*math.Pi*(at.Minutes()/periods[w]+phases[w]))
	})
}

// drawShifts deals out the demands anew at regular times.
func (s *service) drawShifts(rng *rand.Rand) {
	every := minutes(rng, 15, 180)
	orders := make([][]int, history/every+1)
	for i := range orders {
		orders[i] = rng.Perm(len(s.demand))
	}
	s.shapes = append(s.shapes, func(w int, at time.Duration) float64 { return s.demand[orders[at/every][w]] / s.demand[w] })
}

// run is one run of a service.
type run struct {
	*service
	rng       *rand.Rand
	workloads []workloadRun
	served    float64
	demanded  float64
	moves     int // after the first hour
	overBound int // the largest count above the bound that lasted beyond a restart, or 0
}

type workloadRun struct {
	token     uint64
	coldUntil time.Duration
	batchEnd  time.Duration
	unsaved   float64 // work of the current batch
	amount    float64 // to be reported
}

// grant is where a workload runs. The token is 0 if it does not.
type grant struct {
	replica int
	token   uint64
}

func (s *service) start() *run {
	return &run{service: s, rng: rand.New(rand.NewPCG(s.seed, 1)), workloads: make([]workloadRun, len(s.demand))}
}

// advance lets the workloads work for the tick that ends at the given time.
func (r *run) advance(at time.Duration, grants []grant, report func(w int, amount float64)) {
	owned := make([][]int, r.replicas)
	for w, g := range grants {
		r.demanded += r.demandAt(w, at)
		if g.token == 0 {
			continue
		}
		if g.token != r.workloads[w].token {
			r.restart(w, g.token, at)
		}
		owned[g.replica] = append(owned[g.replica], w)
	}
	bound := int(math.Ceil(1.5 * float64(len(grants)) / float64(r.replicas)))
	_, restarting := r.restarts[at-tick]
	for replica, workloads := range owned {
		if len(workloads) > bound && !restarting && at > time.Minute {
			r.overBound = max(r.overBound, len(workloads))
		}
		r.work(at, replica, workloads, report)
	}
}

func (r *run) restart(w int, token uint64, at time.Duration) {
	next := workloadRun{token: token, batchEnd: at + r.batchLength()}
	if at > time.Minute {
		next.coldUntil = at + r.coldFor
	}
	if at > time.Hour {
		r.moves++
	}
	r.served -= r.workloads[w].unsaved
	r.workloads[w] = next
}

func (r *run) batchLength() time.Duration {
	return time.Duration(float64(r.batch) * between(r.rng, 1, 3))
}

func (r *run) demandAt(w int, at time.Duration) float64 {
	demand := r.demand[w]
	for _, shape := range r.shapes {
		demand *= shape(w, at)
	}
	return demand
}

func (r *run) speed(replica int, at time.Duration) float64 {
	for _, d := range r.slow {
		if d.replica == replica && at >= d.from && at <= d.to {
			return d.speed
		}
	}
	return 1
}

// work shares the capacity of a replica among its workloads.
func (r *run) work(at time.Duration, replica int, workloads []int, report func(w int, amount float64)) {
	type task struct {
		w          int
		work, cost float64
	}
	tasks, wanted := make([]task, len(workloads)), 0.0
	for i, w := range workloads {
		cost := 1.0
		if at < r.workloads[w].coldUntil {
			cost = r.coldWork
		}
		tasks[i] = task{w, cost * r.demandAt(w, at), cost}
		wanted += tasks[i].work
	}
	speed := r.speed(replica, at)
	capacity := speed * r.capacity
	if r.fair && wanted > capacity {
		slices.SortFunc(tasks, func(x, y task) int { return cmp.Compare(x.work, y.work) })
	}
	unit, left := tick.Seconds(), capacity
	if r.swell > 0 {
		unit /= speed * (1 - r.swell*min(1, wanted/capacity))
	}
	for i, t := range tasks {
		done := t.work
		if wanted > capacity && r.fair {
			done = min(done, left/float64(len(tasks)-i))
		} else if wanted > capacity {
			done *= capacity / wanted
		}
		left -= done
		state := &r.workloads[t.w]
		if done > 0 {
			r.served += done / t.cost
			state.unsaved += done / t.cost
			state.amount += done * unit
		}
		if at < state.batchEnd {
			continue
		}
		if state.amount > 0 || r.zeros {
			report(t.w, state.amount*between(r.rng, 1-r.noise, 1+r.noise))
		}
		state.unsaved, state.amount, state.batchEnd = 0, 0, at+r.batchLength()
	}
}
