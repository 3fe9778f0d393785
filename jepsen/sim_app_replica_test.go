// The replicas of this file run in a bubble.

package jepsen_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miwnode/miwnode"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/lease"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// The work of the simulated application.
var (
	// appCounters are the lease keys of the singleton and the group, which write checkpoints.
	appCounters = []string{"counter", "shards/0", "shards/1"}
	// appLimits gives the limits from which the callers of each key choose.
	appLimits = map[string][]int{"pool": {2}, "disputed": {1, 2, 3, 3, 4}}
)

const (
	appSchedules = "schedules/tick"
	appWorker    = "workers/job"
	oncePrefix   = "migrate-v"
)

func onceName(version int) string { return fmt.Sprint(oncePrefix, version) }

// appReplica is the application in one process. Version N declares the Once of versions 1 to N.
type appReplica struct {
	*appSim
	sn      *simNode
	p       *simProcess
	version int
	app     *miwnode.App
	alive   context.Context // done when the process has died
	tenants *appTenantTable

	rngMu sync.Mutex
	rng   *rand.Rand
}

func newAppReplica(a *appSim, sn *simNode, p *simProcess, version int) *appReplica {
	r := &appReplica{
		appSim: a, sn: sn, p: p, version: version, alive: a.during(p),
		rng: rand.New(rand.NewPCG(uint64(a.cfg.seed), uint64(crc32.ChecksumIEEE([]byte(p.proc))))),
	}
	log := cmp.Or(a.c.Config(sn.index).Logger, slog.New(slog.DiscardHandler))
	r.app = service.NewApp(service.NewSimulated(newAppCluster(p.n, r), p.n, log), miwnode.Config{}).(*miwnode.App)
	for v := 1; v <= version; v++ {
		r.app.Once(onceName(v), func(ctx context.Context, l *miwnode.Lease) error { return r.migrate(ctx, l, v) }, func(c *miwnode.SingletonConfig) {
			c.Backoff.Initial, c.Backoff.Max = 200*time.Millisecond, time.Second
		})
	}
	r.app.Singleton("counter", r.count)
	r.app.Singleton(appPaused, r.send)
	r.app.Group("shards", miwnode.Shards(2), func(ctx context.Context, _ string, l *miwnode.Lease) error { return r.count(ctx, l) })
	r.tenants = newAppTenantTable(r)
	r.app.Schedule("tick", "@every 2s", func(_ context.Context, run miwnode.ScheduleRun) error {
		r.beginDeclared(run.Lease).Stop()
		r.record.advance(appSchedules)
		return nil
	})
	r.app.Worker("job", func(ctx context.Context, run miwnode.WorkerRun) error {
		defer r.beginDeclared(run.Lease).Stop()
		for r.work(ctx, run.Lease, 500*time.Millisecond) {
			r.record.advance(appWorker)
		}
		return cmp.Or(context.Cause(ctx), context.Canceled) // nil would end the worker for good
	})
	return r
}

// run runs the App until its node shuts down or dies.
func (r *appReplica) run() {
	ctx, cancel := context.WithCancel(r.alive)
	defer cancel()
	r.wg.Go(func() {
		select {
		case <-r.p.n.Closing():
			cancel()
		case <-ctx.Done():
		}
	})
	r.wg.Go(func() { r.watchReadiness(ctx) })
	r.wg.Go(func() { r.tenants.changeAtRandom(ctx) })
	for key, limits := range appLimits {
		r.wg.Go(func() { r.takeSlots(ctx, key, limits) })
	}
	if err := r.app.Run(ctx); err != nil && !r.r.Dead(r.p.proc) {
		r.record.fail(checkProgress, "%s: Run: %v", r.p.proc, err)
	}
}

func (r *appReplica) intN(n int) int {
	r.rngMu.Lock()
	defer r.rngMu.Unlock()
	return r.rng.IntN(n)
}

// millis returns a random duration between two numbers of milliseconds.
func (r *appReplica) millis(from, to int) time.Duration {
	return time.Duration(from+r.intN(to-from)) * time.Millisecond
}

// sleeps reports whether d passed before ctx was done.
func sleeps(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// work reports whether d passed before the work under l was asked to stop.
func (r *appReplica) work(ctx context.Context, l *miwnode.Lease, d time.Duration) bool {
	select {
	case <-time.After(d):
		return ctx.Err() == nil
	case <-ctx.Done():
	case <-l.Draining():
	case <-r.p.dead:
	}
	return false
}

// begin records a run. It returns nil if the process is dead.
func (r *appReplica) begin(l *miwnode.Lease) *harness.RunHandle {
	return r.r.Start(harness.Run{Proc: r.p.proc, Node: r.sn.name, Key: l.Key(), Token: l.Token()}, l.Valid)
}

// beginDeclared is begin for work that must wait for every Once of this version.
func (r *appReplica) beginDeclared(l *miwnode.Lease) *harness.RunHandle {
	run := r.begin(l)
	if run != nil {
		r.record.requireOnce(r.version, "%s ran %s", r.p.proc, l.Key())
	}
	return run
}

// watchReadiness checks the moment at which the node first reports that it is ready.
func (r *appReplica) watchReadiness(ctx context.Context) {
	for sleeps(ctx, 20*time.Millisecond) {
		if r.p.n.ReadyErr() == nil {
			r.record.requireOnce(r.version, "%s was ready", r.p.proc)
			return
		}
	}
}

// migrate is the Once of a version. In some seeds its first attempts fail.
func (r *appReplica) migrate(ctx context.Context, l *miwnode.Lease, version int) error {
	run := r.begin(l)
	if run == nil {
		return context.Canceled
	}
	defer run.Stop()
	r.record.requireOnce(version-1, "%s ran %s", r.p.proc, l.Key())
	attempt := r.record.beginOnce(l.Key(), r.p.proc, l.Valid())
	takes := r.millis(50, 800)
	if attempt == 1 && !r.calm.Load() && r.intN(3) == 0 {
		takes = 2 * appTiming.SessionTTL
		r.wg.Go(func() { r.interrupt(l) })
	}
	if !sleeps(ctx, takes) {
		r.record.count(countOnceInterrupted)
		return nil // unfinished, so it must not count as a success
	}
	if attempt <= int(r.cfg.seed/3+int64(version))%3 {
		r.record.count(countOnceFailed)
		return errors.New("the migration failed")
	}
	r.record.onceSucceeded(l.Key())
	if !r.calm.Load() && r.intN(2) == 0 {
		r.pauseSuccessor(l.Key())
	}
	return nil
}

// interrupt ends l by a crash, a revocation, a partition or a shutdown. Random faults rarely hit a
// short run.
func (r *appReplica) interrupt(l *miwnode.Lease) {
	switch name := r.sn.name; r.intN(4) {
	case 0:
		r.exit(r.sn, r.p, l.Key())
	case 1:
		_, _ = r.p.n.Submit(l.Context(), &fsm.Revoke{Key: l.Key(), Token: l.Token(), By: "test"})
	case 2:
		defer r.r.Fault("cut", []string{name}, "cut "+name+" while it runs "+l.Key())()
		r.net.Isolate(name)
		defer r.net.Rejoin(name)
		sleeps(l.Context(), appTiming.SessionTTL)
	case 3: // the run is cancelled while its lease is still valid
		if err := errors.Join(r.Leave(r.ctx, name), r.Start(name, false)); err != nil {
			r.t.Error(err)
		}
	}
}

// pauseSuccessor briefly pauses the first node that waits for key. It then learns at the same time
// that the Once is done and that it has the lease.
func (r *appReplica) pauseSuccessor(key string) {
	v := r.p.n.View()
	waiters := slices.Collect(v.Waiters(key))
	if len(waiters) == 0 {
		return
	}
	session, _ := v.Session(waiters[0].SessionID)
	name := harness.HostOf(session.NodeID)
	over := r.r.Fault("pause", []string{name}, "pause "+name+" while it waits for "+key)
	r.Pause(name)
	r.wg.Go(func() {
		defer over()
		time.Sleep(100 * time.Millisecond)
		r.Resume(name)
	})
}

// count increments a counter in the checkpoint of l, and reads it before each write.
func (r *appReplica) count(ctx context.Context, l *miwnode.Lease) error {
	run := r.beginDeclared(l)
	if run == nil {
		return context.Canceled
	}
	defer run.Stop()
	for {
		if value, err := l.LastCheckpoint(ctx); err == nil {
			r.record.read(l.Key(), l.Token(), r.p.proc, value)
		}
		// Most timeouts are too short for a slow network, and some for any.
		_ = r.checkpoint(ctx, l, r.millis(1, 200))
		interval := r.millis(50, 600)
		if r.callers.Err() != nil { // the seed is ending
			interval = 5 * time.Second
		}
		if !r.work(ctx, l, interval) {
			break
		}
		if !r.calm.Load() && r.intN(30) == 0 {
			return nil // it runs again under the same lease
		}
	}
	if ctx.Err() == nil && r.checkpoint(ctx, l, 500*time.Millisecond) == nil {
		r.record.count(countDraining)
	}
	r.wg.Go(func() { r.writeAsFormerOwner(l) })
	return context.Cause(ctx)
}

func (r *appReplica) checkpoint(ctx context.Context, l *miwnode.Lease, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.record.write(l.Key(), l.Token(), func(value []byte) error { return l.Checkpoint(ctx, value) })
}

// writeAsFormerOwner keeps writing under a lease that has ended. Lease.Checkpoint refuses that
// locally, so once there is a successor it also sends the write as a client would.
func (r *appReplica) writeAsFormerOwner(l *miwnode.Lease) {
	for try := uint64(1); try <= 4 && sleeps(r.alive, r.millis(200, 1500)); try++ {
		if !l.Valid() {
			_ = r.checkpoint(r.alive, l, 200*time.Millisecond)
		}
		if !r.record.hasSuccessor(l.Key(), l.Token()) {
			continue
		}
		err := r.record.write(l.Key(), l.Token(), func(value []byte) error {
			ctx, cancel := context.WithTimeout(r.alive, time.Second)
			defer cancel()
			result, err := r.p.n.Submit(ctx, &fsm.PutCheckpoint{Key: l.Key(), Token: l.Token(), Sequence: 1<<40 + try, Value: value})
			if err != nil {
				return err
			}
			return fsm.ResultErr(result)
		})
		if errors.Is(err, fsm.ErrStaleToken) {
			r.record.count(countFenced)
		}
	}
}

// takeSlots acquires key again and again. Some calls do not wait, and some give up.
func (r *appReplica) takeSlots(ctx context.Context, key string, limits []int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.callers, cancel)()
	for sleeps(ctx, r.millis(10, 600)) {
		limit, patience := limits[r.intN(len(limits))], time.Hour
		options := []miwnode.AcquireOption{miwnode.Limit(limit)}
		switch r.intN(6) {
		case 0:
			options = append(options, miwnode.Try())
		case 1:
			options = append(options, coord.WaitAtMost(r.millis(1, 500)))
		case 2:
			patience = r.millis(1, 20) // about as long as the request takes
		}
		wait, giveUp := context.WithTimeout(ctx, patience)
		l, err := r.app.Acquire(wait, key, options...)
		giveUp()
		switch {
		case err == nil:
			run := r.begin(l)
			r.record.granted(key, l, limit)
			r.work(l.Context(), l, r.millis(200, 2000))
			run.Stop()
			_ = l.Release(ctx) // after a failure the node keeps trying
		case errors.Is(err, miwnode.ErrHeld):
			r.record.count(countHeld)
		default:
			r.record.count(countGaveUp)
		}
	}
}

// takeAll takes every slot of key without waiting, and releases them.
func (r *appReplica) takeAll(key string, limit int) error {
	ctx, cancel := context.WithTimeout(r.alive, 5*time.Second)
	defer cancel()
	for range limit {
		l, err := r.app.Acquire(ctx, key, miwnode.Limit(limit), miwnode.Try())
		if err != nil {
			return err
		}
		defer l.Release(ctx)
	}
	return nil
}

// appCluster is the node as the App sees it. It delays some checkpoints, and plants the bugs of Once.
type appCluster struct {
	*node.Node
	r *appReplica
}

func (c *appCluster) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	r := c.r
	if release, ok := op.(*fsm.Release); ok {
		r.tenants.checkRelease(release)
	}
	put, ok := op.(*fsm.PutCheckpoint)
	if !ok {
		return c.Node.Submit(ctx, op)
	}
	if !put.Done && !r.calm.Load() && r.intN(8) == 0 { // the write arrives after its caller has given up
		<-ctx.Done()
		r.wg.Go(func() {
			if !sleeps(r.alive, r.millis(1, 1500)) {
				return
			}
			if result, err := c.Node.Submit(r.alive, op); err == nil && errors.Is(fsm.ResultErr(result), fsm.ErrETagMismatch) {
				r.record.count(countOvertaken)
			}
		})
		return nil, fsm.Errorf(fsm.CodeUncertain, "the write is delayed")
	}
	result, err := c.Node.Submit(ctx, op)
	if put.Done && err == nil && fsm.ResultErr(result) == nil && r.record.onceDone(put.Key) && r.cfg.defect == doneForgotten {
		_, _ = c.Node.Submit(ctx, &fsm.DeleteCheckpoint{Key: put.Key})
	}
	return result, err
}

// earlyOnce plants the bug doneTooEarly: it marks a Once as done before its work has started.
type earlyOnce struct{ *appCluster }

func (o earlyOnce) Began(run *lease.Run) {
	if strings.HasPrefix(run.Key, oncePrefix) {
		_, _ = o.Node.Submit(run.Session.Ending(), &fsm.PutCheckpoint{Key: run.Key, Token: run.Token, Done: true})
	}
}

func (earlyOnce) Started(*lease.Run)                {}
func (earlyOnce) Finished(*lease.Run)               {}
func (earlyOnce) Stuck(*lease.Run, lease.RunStatus) {}
func (earlyOnce) SessionEnded(*lease.Session) bool  { return true }

func newAppCluster(n *node.Node, r *appReplica) *appCluster {
	c := &appCluster{n, r}
	if r.cfg.defect == doneTooEarly {
		n.Holder().Observe(earlyOnce{c})
	}
	return c
}

func (c *appCluster) SimulatedExit() func(int) { return c.exit }

// exit replaces os.Exit for work that has outlived its lease.
func (c *appCluster) exit(int) {
	if r := c.r; !r.r.Dead(r.p.proc) {
		r.exit(r.sn, r.p, "the application")
	}
}
