package jepsen_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/testing/replay"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
	"github.com/miwnode/miwnode/node"
)

// The number of catalog seeds at full size, without and with the race detector.
const (
	catalogSeeds = 64
	catalogRaced = 12
)

// catalogConfig is shared by the workers of a simulated cluster. A worker's source determines
// how it loads and runs.
type catalogConfig struct {
	runtime  string // worker.RuntimeFunc, or another whose code is an artifact
	pool     *harness.CatalogPool
	changes  *workerChanges // nil unless settings change
	mu       sync.Mutex
	catalogs map[*simProcess]*worker.Catalog // guarded by mu
	marked   map[string]string               // guarded by mu; worker IDs, by the operator's workload name
}

// simSources are the worker sources of the simulation, the sound ones first.
var simSources = []string{"good", "slow", "flaky", "good", "slow", "flaky", "hung", "bad", "crash", "done"}

func newCatalogConfig() *catalogConfig {
	return &catalogConfig{runtime: worker.RuntimeFunc, pool: &harness.CatalogPool{Most: 26, Alive: 10}, catalogs: map[*simProcess]*worker.Catalog{}, marked: map[string]string{}}
}

// scriptedRuntime is the worker runtime of one simulated process. Its behavior depends on the
// worker's source.
type scriptedRuntime struct {
	s  *simCluster
	sn *simNode
	l  *simProcess

	mu    sync.Mutex
	rng   *rand.Rand     // guarded by mu
	tries map[string]int // guarded by mu; load attempts in this process, by worker
}

func (r *scriptedRuntime) Name() string { return r.s.cfg.catalog.runtime }

func (r *scriptedRuntime) Provides() (all []string) {
	if r.Name() != worker.RuntimeFunc {
		return []string{r.Name()}
	}
	for _, s := range slices.Compact(slices.Sorted(slices.Values(simSources))) {
		all = append(all, worker.RuntimeFunc+":"+s)
	}
	return all
}

func (r *scriptedRuntime) Check(worker.Spec) error { return nil }

// Load implements worker.Runtime, in a bubble.
func (r *scriptedRuntime) Load(ctx context.Context, p worker.Program) (_ worker.Unit, err error) {
	over := r.s.r.Load(harness.Loading{Proc: r.l.proc, Key: fsm.WorkerKey(p.WorkerID), Source: p.Source})
	defer func() { over(err == nil) }()
	r.mu.Lock()
	r.tries[p.WorkerID]++
	try, slow, deaf := r.tries[p.WorkerID], time.Duration(r.rng.Int64N(int64(2*time.Second))), r.rng.IntN(2) == 0
	r.mu.Unlock()
	unit := &scriptedUnit{r, p}
	switch p.Source {
	case "slow":
		return unit, r.wait(ctx, slow)
	case "flaky": // fails twice on each node
		if try <= 2 {
			return nil, errors.New("injected transient load failure")
		}
	case "bad":
		return nil, worker.Errorf(worker.TypeInvalidModule, "injected invalid module")
	case "hung":
		if deaf {
			ctx = context.Background()
		}
		return nil, r.wait(ctx, time.Hour)
	}
	return unit, r.wait(ctx, slow/100)
}

// wait waits for d or until ctx is done. If the process dies, the load never completes.
func (r *scriptedRuntime) wait(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-r.l.dead:
		if ctx.Done() != nil {
			<-ctx.Done()
		}
		return context.Canceled
	}
}

type scriptedUnit struct {
	r *scriptedRuntime
	p worker.Program
}

func (u *scriptedUnit) Unload() error { return nil }

// Run implements worker.Unit.
func (u *scriptedUnit) Run(ctx context.Context, run worker.Run) error {
	u.r.s.checkRunSettings(u.p, run)
	g := harness.Grant{Proc: u.r.l.proc, Node: u.r.sn.name, Key: run.Key, Token: run.Token, Valid: run.Lease.Valid, Draining: run.Draining(), Dead: u.r.l.dead}
	if u.p.Source != "crash" && u.p.Source != "done" {
		return u.r.s.work.Do(ctx, g)
	}
	h := u.r.s.r.Start(harness.Run{Proc: g.Proc, Node: g.Node, Key: g.Key, Token: g.Token}, g.Valid)
	defer h.Stop()
	t := time.NewTimer(time.Second)
	defer t.Stop()
	select {
	case <-t.C:
		if u.p.Source == "crash" {
			return worker.Errorf(worker.TypeExited, "injected crash")
		}
	case <-run.Draining():
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-g.Dead:
		return context.Canceled
	}
	return nil
}

// runCatalog loads and runs workers in a process, as `miwnode start` does. Its Catalog
// occasionally leaves and rejoins. It runs in a bubble.
func (s *simCluster) runCatalog(sn *simNode, p *simProcess, cfg *catalogConfig) {
	ctx := s.during(p)
	rng := rand.New(rand.NewPCG(uint64(s.cfg.seed), uint64(7000+sn.index*1000+sn.boots)))
	r := &scriptedRuntime{s: s, sn: sn, l: p, rng: rand.New(rand.NewPCG(rng.Uint64(), 1)), tries: map[string]int{}}
	cat, err := worker.NewCatalog(p.n, func(c *worker.Config) {
		if p.store != nil {
			c.Artifacts = &worker.ArtifactFetcher{Store: p.store, Peers: p.n}
		}
		c.Runtimes = []worker.Runtime{r}
		c.LoadTimeout = 15 * time.Second
		c.RunRestarts, c.RunBackoff = 2, coord.Backoff{Initial: 200 * time.Millisecond, Max: time.Second}
		c.Planning.Backoff = coord.Backoff{Initial: 200 * time.Millisecond, Max: time.Second}
		c.Stuck.Exit = func(int) { s.exit(sn, p, "a worker") }
		c.Logger = s.c.Config(sn.index).Logger
	})
	if err != nil {
		s.t.Error(err)
		return
	}
	cfg.mu.Lock()
	cfg.catalogs[p] = cat
	cfg.mu.Unlock()
	s.wg.Go(func() { s.leaveAndRejoin(ctx, sn, rng, cat.Run) })
}

// leaveAndRejoin calls run repeatedly, cancelling it at random times and pausing in between.
func (s *simCluster) leaveAndRejoin(ctx context.Context, sn *simNode, rng *rand.Rand, run func(context.Context) error) {
	for ctx.Err() == nil {
		stay := 10*time.Second + time.Duration(rng.Int64N(int64(50*time.Second)))
		away := 500*time.Millisecond + time.Duration(rng.Int64N(int64(5*time.Second)))
		there, leave := context.WithCancel(ctx)
		back := func() {}
		timer := time.AfterFunc(stay, func() {
			if s.calm.Load() {
				return
			}
			back = s.r.Fault(harness.FaultAway, []string{sn.name}, sn.name+" leaves the group for "+away.Round(time.Millisecond).String())
			leave()
		})
		_ = run(there)
		left := there.Err() != nil
		timer.Stop()
		leave()
		if left || ctx.Err() == nil {
			time.Sleep(away)
		}
		back()
	}
}

// simCatalog is the harness.CatalogEndpoint of one simulated process.
type simCatalog struct {
	simEndpoint
	cat *worker.Catalog
}

// catalogEndpoint returns a node's endpoint, or nil while it is down.
func (s *simCluster) catalogEndpoint(name string) harness.CatalogEndpoint {
	p := s.processOf(name)
	if p == nil {
		return nil
	}
	s.cfg.catalog.mu.Lock()
	cat := s.cfg.catalog.catalogs[p]
	s.cfg.catalog.mu.Unlock()
	if cat == nil {
		return nil
	}
	return &simCatalog{simEndpoint{s: s, name: name, l: p}, cat}
}

// keyed proposes under an idempotency key, as the HTTP API does.
type keyed struct {
	n   *node.Node
	key string
}

func (k keyed) View() *fsm.View { return k.n.View() }

func (k keyed) Submit(ctx context.Context, op fsm.Op) (*fsm.Result, error) {
	if k.key == "" {
		return k.n.Propose(ctx, op)
	}
	hash := sha256.Sum256([]byte(k.key)) // every attempt is the same request
	return k.n.Propose(ctx, op, node.WithIdempotency(k.key, hash[:]))
}

// Create implements harness.CatalogEndpoint.
func (e *simCatalog) Create(ctx context.Context, key, by string, w harness.NewWorker) (id string, etag uint64, err error) {
	err = e.through(ctx, func(ctx context.Context) error {
		got, err := e.cat.Create(ctx, worker.Spec{Name: w.Name, Runtime: e.s.cfg.catalog.runtime, Source: w.Source, Tags: w.Tags, Start: w.Start}, worker.By(by), worker.Via(keyed{e.l.n, key}))
		if err == nil {
			id, etag = got.ID, got.Etag
		}
		return err
	})
	return id, etag, err
}

// Change implements harness.CatalogEndpoint.
func (e *simCatalog) Change(ctx context.Context, key, by string, c harness.WorkerChange) (etag uint64, err error) {
	options := []worker.Option{worker.IfEtag(c.Etag), worker.By(by), worker.Via(keyed{e.l.n, key})}
	err = e.through(ctx, func(ctx context.Context) (err error) {
		switch c.Kind {
		case harness.KindStart:
			etag, err = e.cat.Start(ctx, c.ID, options...)
		case harness.KindStop:
			etag, err = e.cat.Stop(ctx, c.ID, options...)
		case harness.KindReload:
			etag, err = e.reload(ctx, by, c, options)
		case harness.KindTag:
			etag, err = e.cat.SetTags(ctx, c.ID, c.Tags, options...)
		case harness.KindDelete:
			err = e.cat.Delete(ctx, c.ID, options...)
		}
		return err
	})
	return etag, err
}

// Show implements harness.CatalogEndpoint.
func (e *simCatalog) Show(ctx context.Context, id string) (w harness.WorkerSeen, etag uint64, err error) {
	err = e.through(ctx, func(ctx context.Context) error {
		v, _, err := e.l.n.Read(ctx, node.Linearizable)
		if err != nil {
			return err
		}
		rec, there := v.Worker(id)
		if !there {
			return fsm.ErrNotFound
		}
		tags := map[string]string{}
		for _, l := range rec.Tags {
			tags[l.Key] = l.Value
		}
		w = harness.WorkerSeen{
			Name: rec.Name, Source: rec.History[len(rec.History)-1].Text, State: rec.State.String(), StartRequested: rec.StartRequested,
			KeepsRunning: rec.KeepsRunning, Tags: harness.TagText(tags),
		}
		if rec.Error != nil {
			w.Error = rec.Error.Type
		}
		etag = rec.Etag
		return nil
	})
	return w, etag, err
}

// driver returns a node that is loading a worker, or "".
func (s *simCluster) driver() string {
	p := s.any()
	if p == nil {
		return ""
	}
	for w := range p.n.View().LoadingWorkers() {
		if lease, driven := p.n.View().Lease(fsm.LoadKey(w.ID)); driven {
			return lease.Who.NodeID
		}
	}
	return ""
}

// workerSteering steers the group of the workers. It maps the operator's workload names to
// existing workers.
type workerSteering struct{ simSteering }

func (g workerSteering) Members() (all []harness.GroupInstance) {
	v := g.view()
	if v == nil {
		return nil
	}
	group, ok := v.Group(fsm.WorkersGroup)
	if !ok {
		return nil
	}
	for _, sess := range group.Members() {
		all = append(all, harness.GroupInstance{ID: sess.InstanceID, Node: sess.NodeID, Draining: sess.Draining(), Cordoned: sess.Cordoned()})
	}
	return all
}

// Steer implements harness.Steering.
func (g workerSteering) Steer(ctx context.Context, verb, name, to string) error {
	v := g.view()
	if v == nil {
		return fsm.ErrNotReady
	}
	cfg := g.s.cfg.catalog
	cfg.mu.Lock()
	id := cfg.marked[name]
	if w, there := v.Worker(id); !there || verb == "move" || verb == "revoke" || verb == "pin" && !w.Wanted() {
		var wanted []string
		for w := range v.Workers("") {
			if w.Wanted() {
				wanted = append(wanted, w.ID)
			}
		}
		if len(wanted) > 0 {
			id = wanted[int(v.Revision()+uint64(name[0]))%len(wanted)]
		}
		cfg.marked[name] = id
	}
	cfg.mu.Unlock()
	if id == "" {
		return fsm.ErrNotFound
	}
	switch verb {
	case "move":
		return g.s.submit(ctx, &fsm.MoveWorkload{Group: fsm.WorkersGroup, Workload: id, ToInstance: to, By: "operator"})
	case "pause", "resume":
		return g.s.submit(ctx, &fsm.SetPause{Group: fsm.WorkersGroup, Workload: id, Paused: verb == "pause", By: "operator"})
	case "revoke":
		l, held := v.Lease(fsm.WorkerKey(id))
		if !held {
			return fsm.ErrNotFound
		}
		return g.s.submit(ctx, &fsm.Revoke{Key: l.Key, Token: l.Token, By: "operator"})
	}
	return g.s.submit(ctx, &fsm.SetPin{Group: fsm.WorkersGroup, Workload: id, InstanceId: to, By: "operator"})
}

// clearPinsAndPauses removes the pins and pauses that operators have left.
func (s *simCluster) clearPinsAndPauses() {
	p := s.any()
	if p == nil {
		return
	}
	for w := range p.n.View().Workers("") {
		_ = s.submit(s.ctx, &fsm.SetPin{Group: fsm.WorkersGroup, Workload: w.ID, By: "operator"})
		_ = s.submit(s.ctx, &fsm.SetPause{Group: fsm.WorkersGroup, Workload: w.ID, By: "operator"})
	}
}

// workersRest records the final state of every worker and of their group.
func (s *simCluster) workersRest() {
	p := s.any()
	if p == nil {
		s.t.Error("no node is ready although all faults are healed")
		return
	}
	v := p.n.View()
	var ids []string
	for w := range v.Workers("") {
		ids = append(ids, w.ID)
	}
	if err := harness.CatalogAtRest(s.ctx, s.r, s.catalogEndpoint(harness.HostOf(p.n.ID())), s.cfg.catalog.pool, ids); err != nil {
		s.t.Error(err)
	}
	g, ok := v.Group(fsm.WorkersGroup)
	if !ok {
		return
	}
	s.r.Rest(s.restOf(p, v, g))
}

// catalogFaults returns simFaults plus driver crashes. It omits wall-clock jumps, which expire
// idempotency keys early.
func catalogFaults(driver func() string) []harness.Fault {
	var faults []harness.Fault
	for _, f := range simFaults() {
		if f.Name != "wall-jump" {
			faults = append(faults, f)
		}
	}
	return append(faults, harness.CrashDriver(driver))
}

// simulateCatalog runs one catalog seed under catalogFaults and returns its history.
func simulateCatalog(t *testing.T, cfg simConfig, _ []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
	var (
		h     *harness.History
		extra []harness.Verdict
		steps []harness.Step
	)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(uint64(cfg.seed), 0x6c6f6164))
		length := 30*time.Second + time.Duration(rng.Int64N(int64(40*time.Second)))
		if cfg.catalog == nil {
			cfg.catalog = newCatalogConfig()
		}
		cfg.catalog.changes = &workerChanges{counts: map[string]int{}, lastRun: map[string]worker.Program{}}
		cfg.restless = -1 // only the source decides whether a run ends on its own
		s := newSim(t, cfg)
		faults := catalogFaults(s.driver)
		if steps = cfg.steps; steps == nil {
			steps = harness.Schedule(cfg.seed, faults, s.names, length)
		}
		if !s.ready(30 * time.Second) {
			t.Error("the cluster was not ready within 30 s")
		}
		octx, stop := context.WithCancel(s.ctx)
		var operating sync.WaitGroup
		for i := range 4 {
			o := &harness.CatalogOperator{
				Name: fmt.Sprintf("o%d", i+1), R: s.r, Rng: rand.New(rand.NewPCG(uint64(cfg.seed), uint64(200+i))), Nodes: s.names,
				Endpoint: s.catalogEndpoint, Pool: cfg.catalog.pool, Sources: simSources, CallTimeout: 2 * time.Second, Pause: 2 * time.Second,
			}
			operating.Go(func() { o.Run(octx) })
		}
		marks := &harness.GroupOperator{R: s.r, Rng: rand.New(rand.NewPCG(uint64(cfg.seed), 0x6f70)), Group: fsm.WorkersGroup, Workloads: []string{"1", "2", "3"}, S: workerSteering{simSteering{s}}}
		operating.Go(func() { marks.Run(octx) })
		operating.Go(func() { s.repairWorkers(octx) })
		(&harness.Nemesis{C: s, R: s.r, Faults: faults}).Run(s.ctx, steps)
		stop()
		operating.Wait()

		s.calm.Store(true)
		s.work.Calm()
		s.mend()
		time.Sleep(s.cfg.timing.SessionTTL + 8*s.cfg.timing.RaftTimeout) // let the sessions of dead nodes expire
		s.clearPinsAndPauses()
		marks.Relieve(s.ctx)
		s.settled(50*time.Second, func(p *simProcess, v *fsm.View) bool { // a node's hung loads time out one after another
			for range v.LoadingWorkers() {
				return false
			}
			return s.even(p, v, fsm.WorkersGroup) && cfg.catalog.changes.outdatedWorkers(v) == nil
		})
		if p := s.any(); p != nil {
			if names := cfg.catalog.changes.outdatedWorkers(p.n.View()); names != nil {
				t.Errorf("workers %v do not run their current code and settings", names)
			}
		}
		s.workersRest()
		h, extra = s.finish()
		h.Meta.Bounds.Sound = []string{"good", "slow", "flaky"}
	})
	return h, steps, extra
}

// TestSimCatalog has operators create, start, stop, reload, change, roll back, tag and delete
// workers on all nodes of a simulated cluster, while nodes, especially those loading a worker,
// crash, pause, restart and are partitioned.
func TestSimCatalog(t *testing.T) {
	var totals replay.Totals
	run := func(t *testing.T, cfg simConfig, faults []harness.Fault) (*harness.History, []harness.Step, []harness.Verdict) {
		cfg.catalog = newCatalogConfig()
		h, steps, extra := simulateCatalog(t, cfg, faults)
		totals.AddAll(cfg.catalog.changes.counts)
		c := harness.CountCatalog(h)
		t.Logf("%+v", c)
		if cfg.steps == nil && (c.Workers < 3 || c.Changes < 10 || c.Starts < 3 || c.Loads < 2) {
			soakErrorf(t, "too little activity: %+v", c)
		}
		totals.AddAll(map[string]int{"seeds": 1, "runs": len(h.Runs), "changes": c.Changes, "starts": c.Starts, "loads": c.Loads})
		return h, steps, extra
	}
	checkTotals(t, &totals, func(n map[string]int) {
		// A single seed may have few, if it stops and deletes its workers early.
		if seeds := n["seeds"]; seeds >= catalogSeeds && (n["runs"] < 40*seeds || n["changes"] < 60*seeds || n["starts"] < 25*seeds || n["loads"] < 18*seeds ||
			n["settings"] < 3*seeds || n["rollbacks"] < seeds || n["repairs"] < seeds/2) {
			t.Errorf("too little activity in %d seeds", seeds)
		}
	})
	runSeeds(t, catalogSeeds, catalogRaced, func(seed int64) seedRun {
		return seedRun{run: run, cfg: simConfig{seed: seed, name: "workers under random faults", stubborn: 60}}
	}, func(c harness.Counts) bool {
		return c.Grants >= 8 && c.Runs >= 2 && c.Faults >= 2 && c.Rests == 1
	}, &totals)
}
