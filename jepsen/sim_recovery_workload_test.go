package jepsen_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/node"
)

// The workload of TestSimRecovery, which runs in a bubble. A round starts faults and schedules their
// ends. It lasts until nothing is scheduled and the replicas are one working cluster.

const maxRecoveryReplicas = 9

// recoveryConfig holds the settings that are fixed for a seed.
type recoveryConfig struct {
	lifecycleConfig
	bootstrapExpect, voters int
	timing                  node.Timing
	clientTTL               time.Duration
	snapshotEntries         uint64
}

func (c recoveryConfig) drainTime() time.Duration {
	return c.timing.DrainTimeout + c.timing.KillTimeout
}

// drawRecoveryConfig prefers small clusters and long raft timeouts, which need less CPU time.
func drawRecoveryConfig(seed int64, rng *rand.Rand) recoveryConfig {
	const s = time.Second
	c := recoveryConfig{
		lifecycleConfig: lifecycleConfig{
			seed:      seed,
			size:      oneOf(rng, 1, 2, 2, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 4, 5, 6+rng.IntN(4)),
			ephemeral: true,
			ids:       oneOf(rng, generatedIDs, ordinalIDs),
			reuse:     rng.IntN(5) < 2,
			latency:   oneOf(rng, 200*time.Microsecond, time.Millisecond, 8*time.Millisecond),
			stopTime:  oneOf(rng, time.Millisecond, 800*time.Millisecond),
		},
		voters:          oneOf(rng, 3, node.DefaultVoters),
		timing:          node.Timing{RaftTimeout: oneOf(rng, node.DefaultRaftTimeout, s, 2*s, 2*s, 2*s, 2*s)}.WithDefaults(),
		clientTTL:       oneOf(rng, 10*s, 30*s, node.MaxSessionTTL),
		snapshotEntries: oneOf[uint64](rng, 0, 0, 16),
	}
	if c.clientTTL == node.MaxSessionTTL { // a lone bootstrap and its grant delay must fit into resumeLimit
		c.timing.DrainTimeout = 5 * s
	}
	if c.bootstrapExpect = c.expect(); c.size <= 3 && rng.IntN(2*c.size) == 0 {
		c.bootstrapExpect = 1
	}
	return c
}

// replicaFate is what happens to the victim of a fault.
type replicaFate string

const (
	fateReplaced  replicaFate = "crash and replacement"
	fateRestarted replicaFate = "restart with data"     // it stays listed
	fateReturns   replicaFate = "late return with data" // meanwhile it is unlisted and replaced
	fateHidden    replicaFate = "hidden replica"        // it is unlisted, and runs for up to its drain time
	fateStopped   replicaFate = "graceful stop"         // it is killed after its drain time
)

// recoverySteps are the failpoints that a recovery and the admissions after it reach.
var recoverySteps = []failpoint.Name{
	failpoint.CommitmentWrite, failpoint.CommitmentRenamed, failpoint.CommitmentWritten, failpoint.CommitmentWritten,
	failpoint.IdentityWrite, failpoint.IdentityRenamed, failpoint.IdentityWritten,
	failpoint.SnapshotCreate, failpoint.SnapshotWrote, failpoint.SnapshotClose, failpoint.SnapshotClosed,
	failpoint.SnapshotRestore, failpoint.SnapshotRestored,
	failpoint.LogCut, failpoint.LogWasCut, failpoint.LogSynced, failpoint.TermSaved, failpoint.AppendAnswer,
}

type scheduledStep struct {
	at time.Duration
	do func()
}

// recoveryWorkload plays the orchestrator and injects the faults, all on the goroutine that calls run.
type recoveryWorkload struct {
	*recoverySim
	rng        *rand.Rand
	scheduled  []scheduledStep
	up         []*recoveryPod // the replicas that should be running now
	size       int            // their number once nothing is scheduled, plus those killed after a rollout
	free       []string       // addresses that replicas have given up
	sideBits   int            // how many bits of recoveryPod.sides have been used
	partitions uint64         // the bits of the current partitions

	outage     outageRecord // of the current round
	onRecovery func()       // runs at the round's next recovery
}

// run plays the seed. It ends early if the replicas do not recover from a round.
func (w *recoveryWorkload) run() {
	w.count(w.cfg.ids, true)
	w.count("one replica", w.cfg.size == 1)
	w.count("six or more replicas", w.cfg.size >= 6)
	for range w.cfg.size {
		w.grow(w.upTo(time.Second))
	}
	w.outage.lost = true // there is no cluster yet
	rounds := 1
	if w.chance(10) {
		rounds++
	}
	for ; w.settle() && rounds > 0; rounds-- {
		time.Sleep(time.Millisecond + w.upTo(2*time.Second))
		synctest.Wait()
		w.outage = outageRecord{}
		w.locked(func() {
			for _, p := range w.up {
				w.outage.survivors = append(w.outage.survivors, p.process)
			}
		})
		w.round()
	}
}

func (w *recoveryWorkload) chance(percent int) bool { return w.rng.IntN(100) < percent }

// upTo returns a duration between 0 and one of the limits.
func (w *recoveryWorkload) upTo(limits ...time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(oneOf(w.rng, limits...)) + 1))
}

// faultLength returns a duration that exceeds the wait for a recovery with the given chance.
func (w *recoveryWorkload) faultLength(percent int) time.Duration {
	if w.chance(percent) {
		return autoRecoverWait + noticeLimit + w.upTo(20*time.Second)
	}
	return w.upTo(0, 3*time.Second, 25*time.Second)
}

func (w *recoveryWorkload) after(d time.Duration, do func()) {
	w.scheduled = append(w.scheduled, scheduledStep{w.now() + d, do})
}

func (w *recoveryWorkload) round() {
	if w.chance(30) {
		w.after(w.upTo(0, 0, time.Minute), w.breakDNS)
	}
	if w.chance(8) {
		w.use("partition alone")
		w.partition(w.faultLength(80))
		for range min(2, maxRecoveryReplicas-w.size) { // no recovery starts without an empty replica
			w.grow(w.upTo(5 * time.Second))
		}
		return
	}
	if w.size <= 4 && w.chance(5) {
		w.killAfterRollout()
		return
	}
	if w.size <= 4 && w.chance(10) {
		w.replaceAllAndReturn()
		return
	}
	if w.chance(14) {
		w.use("full restart")
		if w.chance(50) {
			w.stopAll("clean restart")
		}
		if w.chance(60) {
			w.partition(w.faultLength(60))
		}
		w.strike(slices.Clone(w.up), fateRestarted)
		return
	}
	victims, spared := w.pickVictims()
	var delay time.Duration
	if len(spared) > 0 && w.chance(min(25*len(spared), 60)) {
		w.use("lagging survivor")
		delay = checkpointInterval + w.upTo(12*time.Second)
		bit := w.separate(spared[:1+w.rng.IntN(max(1, len(spared)-1))])
		w.after(delay+time.Second, func() { w.reunite(bit) })
	}
	w.after(delay, func() {
		w.strike(victims, fateReplaced, fateReplaced, fateReplaced, fateReplaced, fateReplaced, fateHidden, fateHidden, fateReturns, fateReturns,
			oneOf(w.rng, fateRestarted, fateStopped))
	})
	if w.chance(15) {
		w.after(w.upTo(delay, time.Minute), func() { w.partition(w.faultLength(40)) })
	}
	if w.chance(60) {
		w.resetTrap.Store(new(oneOf(w.rng, failpoint.IdentityWritten, failpoint.TermSaved, failpoint.SnapshotCreate, failpoint.LogSynced)))
	}
	switch n := w.rng.IntN(100); {
	case n < 35:
		trap := &recoveryTrap{step: oneOf(w.rng, recoverySteps...), killsInitiator: w.chance(30)}
		trap.left.Store(oneOf[int64](w.rng, 1, 1, 2, 2, 3))
		w.trap.Store(trap)
	case n < 55:
		w.onRecovery = func() {
			w.after(w.upTo(0, 5*time.Second, 59*time.Second), func() { w.interrupt("fault before the first grant") })
		}
	case n < 62:
		w.after(delay+time.Second+w.upTo(time.Minute), func() { w.interrupt("fault during the wait") })
	}
}

// killAfterRollout starts a successor for each replica, and then kills the old ones.
func (w *recoveryWorkload) killAfterRollout() {
	w.use("kill after a rollout")
	old := slices.Clone(w.up)
	for range old {
		w.grow(w.upTo(time.Second))
	}
	w.after(time.Second+w.upTo(time.Second, 20*time.Second), func() {
		w.outage.survivors, w.up = nil, w.up[len(old):]
		for _, p := range old {
			w.killPod(p)
			w.unlist(p)
		}
	})
}

// stopAll begins a graceful stop of all replicas. It returns when they have exited, or earlier, so
// that the caller's kill can interrupt the stop.
func (w *recoveryWorkload) stopAll(ingredient string) {
	w.use(ingredient)
	var stopping atomic.Int32
	for _, p := range w.up {
		stopping.Add(1)
		w.wg.Go(func() {
			defer stopping.Add(-1)
			w.stop(p.lifecycleReplica)
		})
		time.Sleep(w.upTo(0, 300*time.Millisecond))
	}
	for end := w.now() + oneOf(w.rng, time.Minute, time.Minute, w.upTo(2*time.Second)); stopping.Load() > 0 && w.now() < end; {
		time.Sleep(10 * time.Millisecond)
	}
	synctest.Wait()
}

// replaceAllAndReturn kills or stops all replicas and replaces them, possibly while they admit a new one.
// They return with their data, and a partition may then separate them from their successors.
func (w *recoveryWorkload) replaceAllAndReturn() {
	w.use("return beside a new cluster")
	old, stopped := slices.Clone(w.up), w.chance(40)
	if stopped {
		w.stopAll("return after a clean stop")
	}
	w.outage.survivors, w.up = nil, nil
	if !stopped && w.chance(60) {
		w.use("loss during an admission")
		w.admissionTrap.Store(new(func() {
			for _, p := range old {
				p.kill()
			}
		}))
		w.startPod(w.newPod(w.nextID()))
		time.Sleep(time.Second)
		w.admissionTrap.Store(nil)
	}
	for _, p := range old {
		w.killPod(p)
		w.unlist(p)
		w.grow(w.upTo(3 * time.Second))
	}
	absent := time.Second + w.upTo(15*time.Second, time.Minute, 150*time.Second)
	for _, p := range old {
		w.after(absent, func() { w.startPod(p) })
	}
	if w.chance(70) {
		w.after(absent+w.upTo(10*time.Second, time.Minute, 2*time.Minute), func() {
			bit := w.separate(old)
			w.after(w.faultLength(80)+w.upTo(time.Minute), func() { w.reunite(bit) })
		})
	}
}

// pickVictims returns any subset of the replicas, but mostly one that costs the quorum and leaves a
// survivor.
func (w *recoveryWorkload) pickVictims() (victims, spared []*recoveryPod) {
	pods := slices.Clone(w.up)
	w.rng.Shuffle(len(pods), func(i, j int) { pods[i], pods[j] = pods[j], pods[i] })
	n := 1 + w.rng.IntN(len(pods))
	if w.chance(75) {
		var voters, learners []*recoveryPod
		for _, p := range pods {
			if p.status.Role == node.RoleLearner {
				learners = append(learners, p)
			} else {
				voters = append(voters, p)
			}
		}
		pods, n = append(voters, learners...), max((len(voters)+1)/2, n-oneOf(w.rng, 1, 2))
	}
	return pods[:n], pods[n:]
}

// interrupt adds a second fault to a round.
func (w *recoveryWorkload) interrupt(ingredient string) {
	w.use(ingredient)
	w.outage.survivors = nil
	if len(w.up) == 0 || w.chance(20) {
		w.partition(w.faultLength(40))
		return
	}
	victims, _ := w.pickVictims()
	w.strike(victims, fateReplaced, fateReplaced, fateRestarted, fateRestarted, fateReturns, fateHidden, fateStopped)
}

// strike gives the victims one of the fates, mostly all the same.
func (w *recoveryWorkload) strike(victims []*recoveryPod, fates ...replicaFate) {
	w.up = slices.DeleteFunc(w.up, func(p *recoveryPod) bool { return slices.Contains(victims, p) })
	for len(victims) > 0 {
		n := len(victims)
		if w.chance(25) {
			n = 1 + w.rng.IntN(n)
		}
		w.inflict(oneOf(w.rng, fates...), victims[:n])
		victims = victims[n:]
	}
}

// inflict starts the fate of a group of replicas, and schedules the rest.
func (w *recoveryWorkload) inflict(fate replicaFate, group []*recoveryPod) {
	if fate == fateReturns && w.size+len(group) > maxRecoveryReplicas {
		fate = fateReplaced
	}
	w.use(string(fate))
	listed, absent := w.faultLength(12), time.Second+w.upTo(130*time.Second)
	if w.chance(50) { // around the recovery, or after its first grant
		absent = oneOf(w.rng, 50*time.Second, 115*time.Second) + w.upTo(20*time.Second)
	}
	drain := w.settings.drainTime() - maxPollInterval
	cutOff := fate == fateHidden && w.chance(70)
	early := w.cfg.ids != ordinalIDs && w.chance(50) // the replacement may become ready beside its predecessor
	if cutOff {
		w.separate(group)
	}
	for _, p := range group {
		w.locked(func() {
			w.outage.survivors = slices.DeleteFunc(w.outage.survivors, func(q *processRecord) bool { return q == p.process || fate == fateReturns })
			w.count("dead replica listed for longer than the wait", fate == fateReplaced && listed > autoRecoverWait)
		})
		replace := func() { w.startPod(w.newPod(p.id)) }
		switch fate {
		case fateReplaced:
			w.killPod(p)
			w.after(listed, func() { w.unlist(p); w.vacate(p) })
			w.after(oneOf(w.rng, listed, w.upTo(10*time.Second)), replace)
		case fateRestarted:
			w.killPod(p)
			w.after(listed, func() { w.startPod(p) })
		case fateReturns:
			w.killPod(p)
			w.unlist(p)
			if w.chance(50) {
				w.after(0, func() { w.vacate(p) })
			}
			w.grow(w.upTo(5 * time.Second))
			known := len(w.records.recoveries)
			w.after(absent, func() {
				w.locked(func() { w.count("return after a recovery", len(w.records.recoveries) > known) })
				w.startPod(p)
			})
		case fateHidden, fateStopped:
			w.unlist(p)
			if fate == fateStopped {
				w.wg.Go(func() { w.stop(p.lifecycleReplica) })
			}
			runs := oneOf(w.rng, drain, w.upTo(drain))
			w.after(runs, func() {
				w.killPod(p)
				w.after(0, func() { w.vacate(p) })
			})
			if cutOff {
				runs = 0
			} else if early {
				runs = w.upTo(0, runs)
			}
			w.after(runs+w.upTo(3*time.Second), replace)
		}
	}
}

// grow schedules the start of an additional replica.
func (w *recoveryWorkload) grow(delay time.Duration) {
	id := w.nextID()
	w.after(delay, func() { w.startPod(w.newPod(id)) })
}

// nextID counts an additional replica, and returns its ID, or "" if IDs are generated.
func (w *recoveryWorkload) nextID() (id string) {
	if w.cfg.ids == ordinalIDs {
		id = fmt.Sprintf("app-%d", w.size)
	}
	w.size++
	return id
}

// newPod returns an empty replica on any side of the current partitions.
func (w *recoveryWorkload) newPod(id string) *recoveryPod {
	p := &recoveryPod{lifecycleReplica: w.add(id), sides: w.rng.Uint64() & w.partitions}
	w.locked(func() {
		w.pods = append(w.pods, p)
		w.relink()
	})
	return p
}

// startPod lists and starts a replica, and finds it an address if it has none.
func (w *recoveryWorkload) startPod(p *recoveryPod) {
	if p.exited != nil {
		<-p.exited
	}
	if p.ip == "" {
		var ip string
		if w.cfg.reuse && len(w.free) > 0 {
			w.use("address reuse")
			ip, w.free = w.free[0], w.free[1:]
		}
		w.assign(p.lifecycleReplica, ip)
	}
	w.locked(func() {
		if p.listing == nil || p.listing.until != notYet {
			p.listing = &dnsRecord{name: ownJoinName, addr: p.addr(), replica: p.index, from: w.now(), until: notYet}
			w.listings.records = append(w.listings.records, p.listing)
		}
		if p.sides != 0 {
			w.notef("%s is on side %b", p.name(), p.sides)
		}
	})
	w.nodes.Rejoin(p.index)
	w.start(p.lifecycleReplica)
	w.up = append(w.up, p)
}

// killPod kills the process of a replica, or its host.
func (w *recoveryWorkload) killPod(p *recoveryPod) {
	if w.chance(50) {
		w.nodes.Isolate(p.index)
	}
	w.locked(func() { p.kill() })
}

func (w *recoveryWorkload) unlist(p *recoveryPod) {
	w.outage.lost = true
	w.locked(func() {
		p.listing.until, p.applied, p.replacedIn = w.now(), timedCheckpoint{}, p.node.ClusterID()
		w.notef("%s is unlisted", p.name())
	})
}

// vacate frees the address of a replica that has been killed.
func (w *recoveryWorkload) vacate(p *recoveryPod) {
	w.free = append(w.free, w.release(p.lifecycleReplica))
}

// separate cuts a group off from all other replicas, and returns the argument for reunite.
func (w *recoveryWorkload) separate(group []*recoveryPod) (bit uint64) {
	bit = 1 << w.sideBits
	w.sideBits++
	w.locked(func() {
		for _, p := range group {
			p.sides |= bit
			w.notef("%s is on side %b", p.name(), p.sides)
		}
		w.relink()
	})
	return bit
}

func (w *recoveryWorkload) reunite(bit uint64) {
	w.partitions &^= bit
	w.locked(func() {
		for _, p := range w.pods {
			p.sides &^= bit
		}
		w.relink()
		w.notef("partition %b heals", bit)
	})
}

// partition splits the current and future replicas into two sides.
func (w *recoveryWorkload) partition(length time.Duration) {
	w.use("partition")
	w.locked(func() { w.count("partition longer than the wait", length > autoRecoverWait) })
	var group []*recoveryPod
	for _, i := range w.rng.Perm(len(w.up))[:len(w.up)/2] {
		group = append(group, w.up[i])
	}
	bit := w.separate(group)
	w.partitions |= bit
	w.after(length, func() { w.reunite(bit) })
}

func (w *recoveryWorkload) breakDNS() {
	fault := oneOf(w.rng, dnsStale, dnsStale, dnsStale, dnsFailing, dnsPartial)
	w.use(string(fault))
	w.locked(func() { w.listings.fault, w.listings.since, w.listings.salt = fault, w.now(), w.rng.Uint64() })
	w.after(noticeLimit+w.faultLength(25), func() {
		w.locked(func() {
			w.listings.fault = dnsCorrect
			w.notef("DNS is correct")
		})
	})
}

// maxPollInterval is the longest time between two calls of advance, and so the delay of a step.
const maxPollInterval = 800 * time.Millisecond

// advance polls the replicas, reacts to a trap or a recovery, and runs the steps that are due.
func (w *recoveryWorkload) advance() {
	synctest.Wait()
	known := len(w.records.recoveries)
	var trapped []*recoveryPod
	w.locked(func() {
		w.poll()
		trapped = slices.DeleteFunc(slices.Clone(w.up), func(p *recoveryPod) bool { return !p.process.killed.Load() })
	})
	if len(trapped) > 0 {
		if t := w.trap.Load(); t != nil && t.left.Load() <= 0 {
			w.use("crash inside a recovery")
			w.use("crash at " + string(t.step))
		}
		w.outage.survivors = nil
		w.strike(trapped, fateReplaced, fateReplaced, fateRestarted, fateRestarted, fateReturns)
	}
	if w.onRecovery != nil && len(w.records.recoveries) > known {
		w.onRecovery()
		w.onRecovery = nil
	}
	for {
		w.deleteUnreachingReturners()
		i := slices.IndexFunc(w.scheduled, func(s scheduledStep) bool { return s.at <= w.now() })
		if i < 0 {
			return
		}
		step := w.scheduled[i]
		w.scheduled = slices.Delete(w.scheduled, i, i+1)
		step.do()
		synctest.Wait()
		w.outage.healed = w.now()
	}
}

// settle completes and records a round, and reports whether the replicas have recovered.
func (w *recoveryWorkload) settle() bool {
	o, recoveries, clusters := &w.outage, len(w.records.recoveries), 0
	w.locked(func() { clusters = len(w.progress) })
	for ; ; time.Sleep(w.upTo(maxPollInterval)) {
		if w.advance(); len(w.scheduled) > 0 {
			continue
		}
		w.locked(func() { o.unsettled, o.unreplaced = w.unsettled(), o.unreplaced || w.unreplaced() })
		if o.end = w.now(); o.unsettled == "" || o.end > o.healed+settleLimit+o.extraWait() {
			break
		}
	}
	w.trap.Store(nil)
	w.resetTrap.Store(nil)
	w.onRecovery = nil
	w.locked(func() {
		w.count("recovery without a replacement", o.unreplaced)
		if runs := w.history.runs; len(runs) > 0 {
			o.resumed = runs[len(runs)-1].start
			w.count("new bootstrap", clusterOrigin(runs[0].process.cluster) != clusterOrigin(runs[len(runs)-1].process.cluster))
		}
		o.newClusters = len(w.progress) - clusters
		w.count("plain recovery", len(w.records.recoveries) > recoveries && len(o.survivors) > 0)
		w.records.outages = append(w.records.outages, *o)
		w.notef("-- the round ends")
	})
	return o.unsettled == ""
}

// unreplaced reports whether there is no leader long after the last fault, and no replica is new. The
// caller holds w.mu.
func (w *recoveryWorkload) unreplaced() bool {
	return w.now() > w.outage.healed+autoRecoverWait &&
		!slices.ContainsFunc(w.up, func(p *recoveryPod) bool {
			return p.status.Role == node.RoleLeader || !p.process.resumed && p.process.ready == notYet
		})
}

// unsettled explains why the replicas are not one cluster that has worked since the last fault, or
// returns "". The caller holds w.mu.
func (w *recoveryWorkload) unsettled() string {
	cluster := w.up[0].status.ClusterID
	for _, p := range w.up {
		switch {
		case !p.running():
			return p.process.name + " is not running"
		case !p.status.Ready:
			return p.process.name + " is not ready: " + p.status.ReadyReason
		case p.status.ClusterID != cluster:
			return "the replicas are ready in several clusters"
		}
	}
	switch progress := w.progress[cluster]; {
	case progress.saved <= w.outage.healed || !w.history.runningAt(w.now()):
		return "the singleton is not running"
	case progress.renewed <= w.outage.healed:
		return "the client has no lease"
	}
	return ""
}
