package opstest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/hook/testhook"
	"github.com/miwnode/miwnode/internal/testing/nodetest"
	"github.com/miwnode/miwnode/node"
)

// Everything in this file runs in a bubble.

const sec = time.Second

// The settings of the Kubernetes manifests.
const (
	preStop     = 5 * sec
	minReady    = 40 * sec
	gracePeriod = 90 * sec
	quorumWait  = 60 * sec
)

// replica is a container or a pod.
type replica struct {
	exists, stopping atomic.Bool
	reboots          atomic.Int32

	// Guarded by deployment.mu:
	listed bool
	kill   context.CancelFunc // of the latest process
}

// deployment is an orchestrator with its DNS and its replicas, which all run one singleton.
type deployment struct {
	*nodetest.Cluster
	t                   *testing.T
	compose, persistent bool
	work                singleton
	installed           atomic.Bool // the set-up is over; it skips the grant delay to save time
	background          sync.WaitGroup
	replicas            [12]replica

	mu      sync.Mutex
	created int
	dns     nameServers
}

func newDeployment(t *testing.T, compose, persistent bool, expect int) *deployment {
	d := &deployment{t: t, compose: compose, persistent: persistent, work: singleton{t: t}}
	d.Cluster = nodetest.New(t, nodetest.Config{
		Nodes: len(d.replicas), Expect: expect, Idle: true, Unchecked: true, Edit: d.configure,
		Seams: func(i int, h *failpoint.Hooks) {
			h.KernelBoot += fmt.Sprint(d.replicas[i].reboots.Load())
			hooks := testhook.Of(h)
			hooks.RestartsInPlace = true
			testhook.Attach(h, hooks)
		},
	})
	d.Net.SetDefault(300*time.Microsecond, 200*time.Microsecond, 0)
	return d
}

func (d *deployment) configure(i int, c *node.Config) {
	c.ID, c.Join, c.Network = fmt.Sprint("pod", i), []string{joinName}, replicaNetwork{c.Network, d}
	delay := 45 * sec
	if d.compose {
		c.ID, delay = "", 0 // the default
	} else if d.persistent {
		c.ID, c.QuorumWait = fmt.Sprint("pod-", i), quorumWait
	}
	if c.Ephemeral = !d.persistent; c.Ephemeral {
		c.AutoRecover = 60 * sec
		if d.installed.Load() {
			c.BootstrapGrantDelay = delay
		}
	}
}

func (d *deployment) close() {
	all := d.all()
	d.unlist(all...)
	d.crash(all...)
	d.background.Wait()
}

func (d *deployment) locked(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

func (d *deployment) ip(i int) string { return d.Net.Host(d.Host(i)).IP() }

func (d *deployment) all() (all []int) {
	for i := range d.replicas {
		if d.replicas[i].exists.Load() {
			all = append(all, i)
		}
	}
	return all
}

// create adds a replica without starting it. Kubernetes lists a pod while it exists, and Compose a
// container while it runs.
func (d *deployment) create() (i int) {
	d.locked(func() {
		i, d.created = d.created, d.created+1
		d.replicas[i].listed = !d.compose
	})
	d.replicas[i].exists.Store(true)
	return i
}

// add creates and starts n replicas.
func (d *deployment) add(n int) (added []int) {
	for range n {
		added = append(added, d.create())
	}
	together(d.start, added...)
	return added
}

func (d *deployment) start(i int) {
	r := &d.replicas[i]
	if d.Running(i) || !r.exists.Load() {
		return
	}
	process, kill := context.WithCancel(context.Background())
	r.stopping.Store(false)
	d.locked(func() { r.listed, r.kill = true, kill })
	d.Rejoin(i)
	if err := d.TryStart(i); err != nil && process.Err() == nil {
		d.t.Errorf("replica %d does not start: %v", i, err)
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := d.Done(i)
	runner := coord.NewRunner(d.Node(i), "job",
		func(ctx context.Context, l *coord.Lease) error { return d.work.run(process, ctx, l) },
		func(c *coord.RunnerConfig) { c.Stuck.Exit = func(int) {} })
	d.background.Go(func() { _ = runner.Run(ctx) })
	d.background.Go(func() {
		<-done
		cancel()
		if time.Sleep(sec / 10); process.Err() != nil || r.stopping.Load() {
			return
		}
		if err := d.Err(i); !errors.Is(err, node.ErrRejoin) {
			d.t.Errorf("replica %d exits: %v", i, err)
			return
		}
		d.start(i)
	})
}

func (d *deployment) crash(replicas ...int) {
	for _, i := range replicas {
		d.locked(func() {
			if r := &d.replicas[i]; r.kill != nil {
				r.kill()
				r.listed = r.listed && !d.compose
			}
		})
		d.Kill(i)
	}
	for _, i := range replicas {
		d.Crash(i)
	}
}

func (d *deployment) powerOff(replicas ...int) {
	for _, i := range replicas {
		d.Isolate(i)
		d.replicas[i].reboots.Add(1)
	}
	d.crash(replicas...)
}

func (d *deployment) stop(i int) {
	if !d.compose {
		time.Sleep(preStop)
	}
	d.replicas[i].stopping.Store(true)
	defer time.AfterFunc(gracePeriod+d.Config(i).QuorumWait, func() { d.crash(i) }).Stop()
	_ = d.Stop(i) // it may have no quorum to leave
	d.crash(i)
}

// unlist deletes replicas that no longer run.
func (d *deployment) unlist(replicas ...int) {
	for _, i := range replicas {
		d.replicas[i].exists.Store(false)
		d.locked(func() { d.replicas[i].listed = false })
		d.Isolate(i)
	}
}

func (d *deployment) remove(i int) {
	d.replicas[i].exists.Store(false)
	d.stop(i)
	d.unlist(i)
}

// startAll starts the replicas after a downtime, which does not count as time without work. Pods get
// new addresses, and containers get each other's.
func (d *deployment) startAll(downtime time.Duration) {
	time.Sleep(downtime)
	all := d.all()
	var ips []string
	for _, i := range all {
		ips = append(ips, d.ip(i))
		d.Move(i)
	}
	if d.compose {
		for k, j := range rand.Perm(len(all)) {
			d.Net.SetAddr(d.Host(all[k]), ips[j])
		}
	}
	d.work.resetIdle()
	together(d.start, all...)
}

// bounce kills processes, and restarts them in place.
func (d *deployment) bounce(downtime time.Duration, replicas ...int) {
	d.crash(replicas...)
	time.Sleep(downtime)
	together(d.start, replicas...)
}

// crashLoop kills a replica after each uptime, and restarts it with the orchestrator's backoff.
func (d *deployment) crashLoop(i int, uptime time.Duration, crashes int) {
	first, limit, stagger := 10*sec, 300*sec, time.Duration(i%3)
	if d.compose {
		first, limit = sec/10, 60*sec
	}
	for backoff := time.Duration(0); crashes > 0; backoff, crashes = min(max(first, 2*backoff), limit), crashes-1 {
		if time.Sleep(uptime + stagger*uptime/10); !d.replicas[i].exists.Load() {
			return
		}
		d.bounce(backoff+(1+stagger)*first/10, i)
	}
}

// rollout replaces one replica at a time. Each new one must stay ready for the given time.
func (d *deployment) rollout(readyFor time.Duration) {
	for _, old := range d.all() {
		next := old
		if d.persistent {
			d.stop(old)
			d.Move(old)
			d.start(old)
		} else {
			next = d.add(1)[0]
		}
		since := time.Now()
		d.await("the rollout", func() bool {
			if !d.ready(next) {
				since = time.Now()
			}
			return time.Since(since) > readyFor
		})
		if next != old {
			d.remove(old)
		}
	}
}

func (d *deployment) ready(i int) bool { return d.Running(i) && d.Node(i).Status().Ready }

func (d *deployment) await(what string, ok func() bool) {
	d.t.Helper()
	for end := time.Now().Add(600 * sec); !ok(); time.Sleep(sec / 2) {
		if time.Now().After(end) {
			d.t.Fatalf("timed out waiting for %s\n%s", what, d.Describe())
		}
	}
}

// together calls f for the replicas at almost the same time.
func together(f func(int), replicas ...int) {
	var wg sync.WaitGroup
	for _, i := range replicas {
		wg.Go(func() {
			time.Sleep(rand.N(300 * time.Millisecond))
			f(i)
		})
	}
	wg.Wait()
}
