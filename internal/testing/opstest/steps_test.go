package opstest

import (
	"math"
	"math/rand/v2"
	"time"
)

// The steps of the operations, which run in a bubble.

type step func(*deployment)

// pick returns the existing replicas at the given positions, or all of them.
func (d *deployment) pick(positions []int) (picked []int) {
	all := d.all()
	if len(positions) == 0 {
		return all
	}
	for _, p := range positions {
		picked = append(picked, all[p])
	}
	return picked
}

func wait(seconds time.Duration) step { return func(*deployment) { time.Sleep(seconds * sec) } }

func add(n int) step { return func(d *deployment) { d.add(n) } }

func kill(positions ...int) step { return func(d *deployment) { d.crash(d.pick(positions)...) } }

func powerOff(positions ...int) step { return func(d *deployment) { d.powerOff(d.pick(positions)...) } }

func unlist(positions ...int) step { return func(d *deployment) { d.unlist(d.pick(positions)...) } }

func start(positions ...int) step {
	return func(d *deployment) { together(d.start, d.pick(positions)...) }
}

func stop(positions ...int) step {
	return func(d *deployment) { together(d.stop, d.pick(positions)...) }
}

func remove(positions ...int) step {
	return func(d *deployment) { together(d.remove, d.pick(positions)...) }
}

// crash kills replicas, which are back after two seconds.
func crash(positions ...int) step {
	return func(d *deployment) { d.bounce(2*sec, d.pick(positions)...) }
}

func startAfter(seconds time.Duration) step { return func(d *deployment) { d.startAll(seconds * sec) } }

// keepCrashing puts replicas into a crash loop for as long as they exist.
func keepCrashing(uptime time.Duration, positions ...int) step {
	return func(d *deployment) {
		for _, i := range d.pick(positions) {
			d.background.Go(func() { d.crashLoop(i, uptime, math.MaxInt) })
		}
	}
}

// crashLeader restarts the leader and some of its followers.
func crashLeader(followers int) step {
	return func(d *deployment) {
		leader := d.WaitLeader()
		victims := []int{leader, (leader + 1) % len(d.all())}
		d.bounce(sec/2, victims[:1+followers]...)
	}
}

func loseLookups(percent float64) step {
	return func(d *deployment) { d.locked(func() { d.dns.loss = percent / 100 }) }
}

func dnsDown(d *deployment) {
	d.locked(func() { d.dns.down = true })
	time.Sleep(cacheTime)
}

func dnsUp(d *deployment) { d.locked(func() { d.dns.down, d.dns.loss = false, 0 }) }

// measure excludes the earlier steps from the time without work.
func measure(d *deployment) { d.work.resetIdle() }

// losesState marks an operation after which ephemeral replicas need not have the checkpoint.
func losesState(d *deployment) {
	d.work.mu.Lock()
	defer d.work.mu.Unlock()
	d.work.losesState = !d.persistent
}

func awaitWork(d *deployment) { d.await("the work", d.work.running) }

// unstartedPod adds a pod that is listed but never runs, as when its image cannot be pulled.
func unstartedPod(d *deployment) {
	d.create()
	time.Sleep(cacheTime)
}

// rolledOut gives the cluster former members.
func rolledOut(d *deployment) {
	d.rollout(0)
	time.Sleep(10 * sec)
	measure(d)
}

func rollout(d *deployment) {
	if d.compose {
		d.rollout(0)
	} else {
		d.rollout(minReady)
	}
}

func powerFailure(d *deployment) {
	d.powerOff(d.all()...)
	d.startAll(60 * sec)
}

// restart is docker compose restart.
func restart(d *deployment) {
	together(func(i int) {
		d.stop(i)
		time.Sleep(400 * time.Millisecond)
		d.start(i)
	}, d.all()...)
}

// evict begins to delete the oldest replica.
func evict(d *deployment) {
	oldest := d.all()[0]
	d.background.Go(func() { d.remove(oldest) })
}

// replacePod begins to replace a pod of a StatefulSet with one that takes 15 s to start.
func replacePod(i int) step {
	return func(d *deployment) {
		d.background.Go(func() {
			d.stop(i)
			time.Sleep(15 * sec)
			d.Move(i)
			d.start(i)
		})
	}
}

func removeAnyTwo(d *deployment) { together(d.remove, d.pick(rand.Perm(3)[:2])...) }

func loseLeaderHost(d *deployment) { d.powerOff(d.WaitLeader()) }

// loseTwoHosts ends when their pods have been deleted.
func loseTwoHosts(d *deployment) {
	d.powerOff(0, 1)
	time.Sleep(60 * sec)
	d.unlist(0, 1)
	measure(d)
}

func runOutOfMemory(d *deployment) { together(func(i int) { d.crashLoop(i, 80*sec, 4) }, d.all()...) }

func suspendHost(d *deployment) {
	for _, i := range d.all() {
		d.Clock(i).Suspend(8 * time.Hour)
	}
}

func pauseAll(d *deployment) {
	together(d.Pause, d.all()...)
	time.Sleep(200 * sec)
	measure(d)
	together(d.Resume, d.all()...)
}

// degradeLeaderLink raises the delay of the leader's link to 2 s within a minute. A follower has the work.
func degradeLeaderLink(d *deployment) {
	n := d.Node(d.WaitLeader())
	if lease, _ := n.View().Lease("job"); lease.Who.NodeID == n.ID() {
		if err := n.StepDown(d.Context(10*sec), ""); err != nil {
			d.t.Fatal(err)
		}
		time.Sleep(5 * sec)
	}
	leader := d.Host(d.WaitLeader())
	for delay := time.Duration(0); delay <= 2*sec; delay += 2 * sec / 60 {
		for _, i := range d.all() {
			if other := d.Host(i); other != leader {
				d.Net.SetDelay(leader, other, delay, delay/10)
				d.Net.SetDelay(other, leader, delay, delay/10)
			}
		}
		time.Sleep(sec)
	}
	time.Sleep(120 * sec)
	d.Net.HealAll()
}
