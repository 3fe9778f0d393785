package jepsen_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
)

// The workload of TestSimLifecycle, which runs in a bubble. It consists of rounds: some
// operations, possibly under a DNS fault, and then a quiet period with correct answers.

const (
	maxLifecycleReplicas = 16
	voterFloor           = 3
	maxForeignStaleness  = 30 * time.Second // how long a name lists an address of the other environment
)

// The ways in which replicas get their IDs.
const (
	generatedIDs  = "generated IDs"
	configuredIDs = "configured IDs"
	ordinalIDs    = "ordinal IDs" // app-N, which a replacement inherits
)

// lifecycleConfig holds the settings that are fixed for a seed.
type lifecycleConfig struct {
	seed      int64
	size      int // at the first start
	ephemeral bool
	ids       string
	static    bool // the join list has fixed addresses instead of a name
	onceAlone bool // some replicas first run without a join list
	stranger  bool
	crashes   bool
	reuse     bool // new replicas prefer addresses that others have given up
	latency   time.Duration
	stopTime  time.Duration // the longest time that the work takes to stop
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawLifecycleConfig(seed int64, rng *rand.Rand) lifecycleConfig {
	c := lifecycleConfig{
		seed:      seed,
		size:      oneOf(rng, 1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 6+rng.IntN(3), 9+rng.IntN(8), 9+rng.IntN(8)),
		ephemeral: rng.IntN(5) < 3,
		ids:       oneOf(rng, generatedIDs, configuredIDs, ordinalIDs),
		static:    rng.IntN(8) == 0,
		crashes:   rng.IntN(5) == 0,
		reuse:     rng.IntN(3) == 0,
		latency:   oneOf(rng, 200*time.Microsecond, time.Millisecond, 3*time.Millisecond, 8*time.Millisecond),
		stopTime:  oneOf(rng, time.Millisecond, 100*time.Millisecond, 800*time.Millisecond),
	}
	c.onceAlone = !c.ephemeral && c.size > 1 && rng.IntN(5) == 0
	c.stranger = !c.static && c.size > 1 && rng.IntN(5) == 0
	return c
}

func (c lifecycleConfig) expect() int { return min(3, c.size) }

// hasState reports whether the nth cluster that runs the singleton saves checkpoints. By seed that
// is none, every other one, or all.
func (c lifecycleConfig) hasState(nth int) bool { return c.seed>>(nth%2)&1 != 0 }

func staticIP(slot int) string { return fmt.Sprintf("10.2.0.%d", slot+1) }

func (c lifecycleConfig) join() (list []string) {
	if !c.static {
		return []string{ownJoinName}
	}
	for slot := range c.size {
		list = append(list, staticIP(slot)+":7400")
	}
	return list
}

// lifecycleWorkload plays the orchestrator and the operator. Only the goroutine that calls run
// uses rng, so a seed repeats its choices.
type lifecycleWorkload struct {
	*lifecycleSim
	rng       *rand.Rand
	slots     []*lifecycleReplica       // the replicas that should be running
	retired   map[int]*lifecycleReplica // by slot: directories that a scale-down has left
	strangers []*lifecycleReplica
	free      []string // addresses that replicas have given up; guarded by mu

	mayLackQuorum bool
	staleUntil    time.Duration // when the last foreign address leaves the join names
}

// run plays the seed. It ends early if the replicas do not recover from a round.
func (w *lifecycleWorkload) run() {
	c := w.cfg
	for ingredient, used := range map[string]bool{
		"ephemeral": c.ephemeral, "persistent": !c.ephemeral, c.ids: true, "static list": c.static, "one replica": c.size == 1, "six or more replicas": c.size >= 6,
	} {
		w.ingredients[ingredient] = used
	}
	if c.stranger {
		w.startStranger()
	}
	w.firstStart()
	if !w.settle() {
		return
	}
	if c.stranger {
		w.swapAddresses()
		if !w.settle() {
			return
		}
	}
	rounds := 1 + w.rng.IntN(2)
	if c.stranger || c.size > 8 {
		rounds-- // these seeds are expensive
	}
	for range rounds {
		w.round()
		if !w.settle() {
			return
		}
	}
}

func (w *lifecycleWorkload) round() {
	switch n := w.rng.IntN(12); {
	case w.cfg.crashes && n < 8:
		w.maybeBreakDNS()
		w.crashSome()
	case w.cfg.static:
		w.churn()
	case n%6 == 0 && len(w.slots)+w.cfg.expect() <= maxLifecycleReplicas:
		w.split()
	case n%6 == 1 && w.cfg.ephemeral && w.cfg.ids != ordinalIDs && len(w.slots) < maxLifecycleReplicas:
		w.returnLeftover()
	case n%6 <= 2:
		w.maybeBreakDNS()
		w.scale()
		if w.rng.IntN(3) == 0 {
			w.pause()
			w.scaleUp(1 + w.rng.IntN(3))
		}
	default:
		w.maybeBreakDNS()
		for range 1 + w.rng.IntN(2) {
			w.churn()
			w.pause()
		}
	}
}

// upTo returns a duration in [0, d].
func (w *lifecycleWorkload) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(d) + 1))
}

// spread returns the time over which the steps of an operation are distributed.
func (w *lifecycleWorkload) spread() time.Duration {
	return oneOf(w.rng, 0, 10*w.cfg.latency, 30*w.cfg.latency, 300*time.Millisecond, 2*time.Second)
}

func (w *lifecycleWorkload) pause() { time.Sleep(w.upTo(w.spread())) }

func (w *lifecycleWorkload) together(steps []func()) { w.within(w.spread(), steps) }

// within runs the steps concurrently, each after a delay of up to spread, and waits for them.
func (w *lifecycleWorkload) within(spread time.Duration, steps []func()) {
	var wg sync.WaitGroup
	for _, step := range steps {
		delay := w.upTo(spread)
		wg.Go(func() {
			time.Sleep(delay)
			step()
		})
	}
	wg.Wait()
}

func (w *lifecycleWorkload) breakDNS(fault dnsFault) {
	w.use(string(fault))
	w.locked(func() { w.dns.fault, w.dns.since, w.dns.salt = fault, w.now(), w.rng.Uint64() })
}

func (w *lifecycleWorkload) maybeBreakDNS() {
	if !w.cfg.static && w.rng.IntN(5) < 2 {
		w.breakDNS(oneOf(w.rng, dnsStale, dnsStale, dnsPartial, dnsIncomplete))
	}
}

// create returns a replica for a slot, with an empty data directory.
func (w *lifecycleWorkload) create(slot int) *lifecycleReplica {
	switch w.cfg.ids {
	case configuredIDs:
		return w.add(fmt.Sprintf("app-%06x", w.rng.Uint32()>>8))
	case ordinalIDs:
		return w.add(fmt.Sprintf("app-%d", slot))
	}
	return w.add("")
}

// startIn starts the replica of a slot, and finds it an address if it has none.
func (w *lifecycleWorkload) startIn(slot int, r *lifecycleReplica) {
	if r.ip == "" {
		var ip string
		w.locked(func() {
			if w.cfg.static {
				ip = staticIP(slot)
			} else if w.cfg.reuse && len(w.free) > 0 {
				ip, w.free = w.free[0], w.free[1:]
				w.ingredients["address reuse"] = true
			}
		})
		w.assign(r, ip)
	}
	w.start(r)
}

// vacate frees the address of a replica that is down.
func (w *lifecycleWorkload) vacate(r *lifecycleReplica) {
	ip := w.release(r)
	w.locked(func() { w.free = append(w.free, ip) })
}

// firstStart starts all replicas, and may disturb their bootstrap.
func (w *lifecycleWorkload) firstStart() {
	for slot := range w.cfg.size {
		w.slots = append(w.slots, w.create(slot))
	}
	hide := !w.cfg.static && w.cfg.size >= 6 && w.rng.IntN(6) == 0
	if w.cfg.onceAlone {
		w.runAlone(w.slots[:1+w.rng.IntN(min(3, w.cfg.size))])
	}
	if hide {
		w.breakDNS(dnsHiding)
	} else {
		w.maybeBreakDNS()
	}
	var steps []func()
	for slot, r := range w.slots {
		r.side = slot % 2
		steps = append(steps, func() { w.startIn(slot, r) })
	}
	if w.cfg.size >= 6 && w.rng.IntN(3) > 0 {
		// Replicas that start a few round trips apart have different views during the bootstrap.
		w.within(10*w.cfg.latency, steps)
	} else {
		w.together(steps)
	}
	if !hide && w.rng.IntN(3) == 0 {
		time.Sleep(w.upTo(oneOf(w.rng, 20*w.cfg.latency, 500*time.Millisecond)))
		w.use("stops during the first start")
		w.churn()
	}
}

// runAlone runs the first replicas without a join list, so that each bootstraps a cluster.
func (w *lifecycleWorkload) runAlone(replicas []*lifecycleReplica) {
	w.use("once without a join list")
	for slot, r := range replicas {
		r.alone = true
		w.startIn(slot, r)
		time.Sleep(time.Millisecond + w.upTo(200*time.Millisecond)) // tokens start at the wall clock
	}
	time.Sleep(time.Second)
	for _, r := range replicas {
		w.stop(r)
		w.locked(func() { r.alone = false })
	}
}

// subset returns all slots, or some of them.
func (w *lifecycleWorkload) subset() []int {
	slots := w.rng.Perm(len(w.slots))
	if w.rng.IntN(5) < 3 {
		return slots
	}
	return slots[:1+w.rng.IntN(len(slots))]
}

// churn stops replicas gracefully, and starts them or their replacements.
func (w *lifecycleWorkload) churn() {
	slots, replaced := w.subset(), 0.0
	if w.cfg.ephemeral {
		replaced = oneOf(w.rng, 0, 0.4, 1, 1)
	}
	if len(slots) == len(w.slots) && (replaced == 1 || !w.cfg.ephemeral) {
		w.use("recreation of all replicas")
	}
	w.cycle(slots, w.stop, replaced)
}

// cycle ends the replicas in some slots. It replaces the given fraction with empty ones, and
// starts the others again on their directories.
func (w *lifecycleWorkload) cycle(slots []int, end func(*lifecycleReplica), replaced float64) {
	downtime, moves := w.spread(), w.rng.IntN(2) == 0
	surge := !w.cfg.static && w.cfg.ids != ordinalIDs && w.rng.IntN(3) > 0
	var steps []func()
	for _, slot := range slots {
		old, next, down := w.slots[slot], w.slots[slot], w.upTo(downtime)
		if w.rng.Float64() < replaced {
			next = w.create(slot)
			w.slots[slot] = next
		} else if w.cfg.ephemeral {
			w.locked(func() { w.ingredients["leftover directory"] = true })
		}
		stop := func() {
			if end(old); moves || next != old {
				w.vacate(old)
			}
		}
		start := func() {
			time.Sleep(down)
			w.startIn(slot, next)
		}
		if surge && next != old {
			steps = append(steps, stop, start)
		} else {
			steps = append(steps, func() { stop(); start() })
		}
	}
	w.together(steps)
}

// crashSome kills one replica, or any number. Persistent ones come back with their data.
func (w *lifecycleWorkload) crashSome() {
	w.use("crashes")
	slots, replaced := w.subset(), 0.0
	if w.rng.IntN(2) == 0 {
		slots = slots[:1]
	}
	if w.cfg.ephemeral {
		replaced = oneOf(w.rng, 0, 0.5, 1)
		voters, gone := w.countVoters()
		w.mayLackQuorum = replaced > 0 && 2*(gone+len(slots)) >= voters
	}
	w.cycle(slots, w.crash, replaced)
}

// countVoters returns the number of voters, and how many of them no longer exist. A replica that
// crashed in the previous round may not have been demoted yet.
func (w *lifecycleWorkload) countVoters() (voters, gone int) {
	w.locked(func() {
		for _, m := range w.slots[0].node.Members() {
			if !m.Voter {
				continue
			}
			voters++
			if !slices.ContainsFunc(w.slots, func(r *lifecycleReplica) bool { return r.node.ID() == m.NodeID }) {
				gone++
			}
		}
	})
	return voters, gone
}

// returnLeftover recreates all ephemeral replicas, and then starts the one that stopped last.
func (w *lifecycleWorkload) returnLeftover() {
	w.use("leftover directory")
	var steps []func()
	for _, r := range w.slots {
		steps = append(steps, func() { w.stop(r); w.vacate(r) })
	}
	w.together(steps)
	last := slices.MaxFunc(w.slots, func(a, b *lifecycleReplica) int { return int(a.process.end - b.process.end) })
	size := len(w.slots)
	w.slots = nil
	clear(w.retired)
	w.scaleUp(size)
	time.Sleep(w.upTo(4 * time.Second))
	w.slots = append(w.slots, last)
	w.startIn(size, last)
}

func (w *lifecycleWorkload) scale() {
	w.use("scaling")
	least := 1
	if w.cfg.ephemeral {
		least = w.cfg.expect() // fewer could not bootstrap after a recreation
	}
	if len(w.slots) > least && w.rng.IntN(3) > 0 {
		w.scaleDown(least + w.rng.IntN(len(w.slots)-least))
	} else {
		w.scaleUp(1 + w.rng.IntN(4))
	}
}

// scaleUp adds replicas. A slot that had one before gets its directory back.
func (w *lifecycleWorkload) scaleUp(more int) {
	var steps []func()
	for range min(more, maxLifecycleReplicas-len(w.slots)) {
		slot := len(w.slots)
		r := w.retired[slot]
		if delete(w.retired, slot); r == nil {
			r = w.create(slot)
		}
		r.side = -1
		w.slots = append(w.slots, r)
		steps = append(steps, func() { w.startIn(slot, r) })
	}
	w.together(steps)
}

// scaleDown stops the last replicas at once. Persistent ones go below the floor with Leave, and
// also use it if a replica that has left before may still be unable to vote.
func (w *lifecycleWorkload) scaleDown(size int) {
	keep := size
	if !w.cfg.ephemeral {
		keep = min(max(size, voterFloor), len(w.slots))
		if slices.ContainsFunc(w.slots, func(r *lifecycleReplica) bool { return r.left }) {
			keep = len(w.slots)
		}
	}
	var steps []func()
	for slot := keep; slot < len(w.slots); slot++ {
		r := w.slots[slot]
		w.retired[slot] = r
		steps = append(steps, func() { w.stop(r); w.vacate(r) })
	}
	w.slots = w.slots[:keep]
	w.together(steps)
	for slot := keep - 1; slot >= size && w.leave(w.slots[slot]); slot-- {
		w.use("Leave")
		w.vacate(w.slots[slot])
		w.retired[slot], w.slots = w.slots[slot], w.slots[:slot]
	}
}

// split adds enough replicas for a bootstrap, and hides the old ones from them.
func (w *lifecycleWorkload) split() {
	w.locked(func() {
		for _, r := range w.slots {
			r.side, r.record.side = 0, 0
		}
	})
	w.breakDNS(oneOf(w.rng, dnsHiding, dnsHiding, dnsHiding, dnsPartial))
	w.scaleUp(w.cfg.expect())
	time.Sleep(2 * time.Second)
}

func (w *lifecycleWorkload) startStranger() {
	w.use("stranger")
	for _, id := range strangerIDs {
		r := w.add(id)
		r.stranger = true
		w.strangers = append(w.strangers, r)
		w.assign(r, "")
		w.start(r)
	}
	w.await(func() bool {
		return len(w.history.runs) > 0 && !slices.ContainsFunc(w.strangers, func(r *lifecycleReplica) bool { return r.process.ready == notYet })
	})
	w.wg.Go(func() { w.watchStranger(w.strangers) })
}

// await waits for at most recoveryLimit until ok, which it calls with w.mu held, returns true.
func (w *lifecycleWorkload) await(ok func() bool) {
	for end, done := w.now()+recoveryLimit, false; !done && w.now() < end; {
		time.Sleep(100 * time.Millisecond)
		w.locked(func() { done = ok() })
	}
}

// swapAddresses restarts a replica of the stranger at the address of one of ours, which our
// name keeps listing. Ours may in turn get the stranger's address, which its name keeps listing.
// The replica that moves is neither the leader nor the holder, so the stranger loses nothing.
func (w *lifecycleWorkload) swapAddresses() {
	slot, both := w.rng.IntN(len(w.slots)), w.rng.IntN(2) == 0
	ours, theirs := w.slots[slot], w.strangers[0]
	w.locked(func() {
		for _, r := range w.strangers {
			if r.running() && r.node.Status().LeaderID != r.id && len(r.node.Runs()) == 0 {
				theirs = r
			}
		}
	})
	w.staleUntil = w.now() + oneOf(w.rng, 6*time.Second, 6*time.Second, 12*time.Second, maxForeignStaleness)
	w.stop(ours)
	w.stop(theirs)
	ourIP, theirIP := w.release(ours), w.release(theirs)
	w.locked(func() {
		if ours.record.until = w.staleUntil; both {
			theirs.record.until = w.staleUntil
		}
	})
	w.assign(theirs, ourIP)
	w.start(theirs)
	if w.cfg.ephemeral && w.rng.IntN(2) == 0 {
		ours = w.create(slot)
		w.slots[slot] = ours
	}
	if both {
		w.assign(ours, theirIP)
	}
	w.pause()
	w.startIn(slot, ours)
	if w.rng.IntN(3) > 0 {
		w.pause()
		w.churn()
	}
}

// settle heals discovery and waits until the replicas are one working cluster. Meanwhile it
// plays the operator for persistent losers. It reports whether the story can go on.
func (w *lifecycleWorkload) settle() (settled bool) {
	if w.dns.fault != dnsCorrect {
		time.Sleep(w.upTo(4 * time.Second))
	}
	time.Sleep(w.staleUntil - w.now())
	round := roundRecord{healed: w.now(), mayLackQuorum: w.mayLackQuorum}
	// An operator who is slower than splitLimit shows that the split ends without one.
	operatorAt := round.healed + oneOf(w.rng, 2*time.Second, splitLimit+time.Second)
	earliest, latest := round.healed, round.healed+recoveryLimit
	if w.mayLackQuorum {
		latest = round.healed + splitLimit + 5*time.Second
	}
	w.locked(func() {
		w.dns.fault = dnsCorrect
		w.notef("-- the operations are complete and DNS is correct")
	})
	// The state must last for a second: a node is ready until it notices that its leader is gone.
	for since := notYet; ; time.Sleep(200 * time.Millisecond) {
		var losers []*lifecycleReplica
		w.locked(func() {
			w.observe(&round, w.slots)
			if len(w.history.servingAt(w.now())) > 1 {
				earliest = round.healed + splitLimit + time.Millisecond
			}
			if settled = w.history.unsettled(round) == ""; settled {
				since = min(since, w.now())
			} else {
				since = notYet
			}
			for _, r := range w.slots {
				if w.now() >= operatorAt && r.running() && !r.process.rejoined && strings.Contains(fmt.Sprint(r.node.ReadyErr()), "miwnode rejoin") {
					losers = append(losers, r)
				}
			}
		})
		if w.now() >= latest || w.now() >= earliest && w.now()-since >= time.Second {
			break
		}
		for _, r := range losers {
			w.rejoin(r)
		}
	}
	w.locked(func() { w.history.rounds = append(w.history.rounds, round) })
	time.Sleep(time.Millisecond) // the next operation is not part of this round
	return settled && !w.mayLackQuorum
}

// rejoin does what the readiness error of a persistent loser asks for.
func (w *lifecycleWorkload) rejoin(r *lifecycleReplica) {
	w.use("Rejoin")
	w.mu.Lock()
	n, p := r.node, r.process
	p.rejoined = true
	w.mu.Unlock()
	if err := n.Rejoin(); err != nil {
		w.locked(func() {
			p.rejoined = false
			w.notef("%s: Rejoin: %v", p.name, err)
		})
	}
}
