package jepsen_test

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/pem"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/jepsen/internal/harness"
)

var catalogFlag = flag.Duration("catalog", 0, "duration of the random faults in TestProcessCatalog (0: the default)")

// catalogRig is a cluster of real processes that load and run workers.
type catalogRig struct {
	*rig
	pool    *harness.CatalogPool
	sources []string
	digests map[string]string
	late    map[string]*lateCode // by name
}

// lateCode is code that an HTTPS server withholds until its gate is closed.
type lateCode struct {
	source, text string
	asked        chan struct{} // receives once per request
	gate         chan struct{} // close it to serve the code
}

// newCatalogRig starts the nodes and their observers. The workers are commands: one reports to
// the observer, one exits at once, and one is not executable.
func newCatalogRig(t *testing.T, name string) *catalogRig {
	t.Helper()
	c := &catalogRig{rig: bareRig(t), pool: &harness.CatalogPool{Most: 30, Alive: 12}, digests: map[string]string{}, late: map[string]*lateCode{}}
	sources, err := harness.WriteWorkerSources(c.dir, []string{c.self, "worker", c.sock()})
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(sources.Good)
	if err != nil {
		t.Fatal(err)
	}
	c.sources = sources.Weighted()
	c.serve(string(text), "left", "back", "late")
	c.wire(harness.Settings{
		Nodes: 3, TTL: procSettings.TTL, Renew: procSettings.Renew, Margin: procSettings.Margin, StopBudget: procSettings.StopBudget,
		DrainTimeout: procSettings.DrainTimeout, KillTimeout: procSettings.KillTimeout, RaftTimeout: procSettings.RaftTimeout,
		Args: []string{"--allow-private-sources"},
	}, name, harness.Bounds{Invalid: []string{sources.Invalid}, Sound: []string{sources.Good, c.late["left"].source, c.late["back"].source, c.late["late"].source}})
	return c
}

// serve serves code from an HTTPS server that the nodes trust.
func (c *catalogRig) serve(text string, names ...string) {
	origin := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code := c.late[r.URL.Path[1:]]
		code.asked <- struct{}{}
		select {
		case <-code.gate:
			_, _ = w.Write([]byte(code.text))
		case <-r.Context().Done():
		}
	}))
	c.t.Cleanup(origin.Close)
	ca := filepath.Join(c.dir, "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: origin.Certificate().Raw}), 0o644); err != nil {
		c.t.Fatal(err)
	}
	c.t.Setenv("SSL_CERT_FILE", ca)
	for _, name := range names {
		code := &lateCode{source: origin.URL + "/" + name, text: text + "# " + name + "\n", asked: make(chan struct{}, 100), gate: make(chan struct{})}
		c.late[name] = code
		c.digests[code.source] = fmt.Sprintf("%x", sha256.Sum256([]byte(code.text)))
	}
}

func (c *catalogRig) at(node string) *harness.HTTPCatalog {
	return &harness.HTTPCatalog{HTTPEndpoint: c.API(node), Runtime: "exec", Digests: c.digests}
}

func (c *catalogRig) endpoint(node string) harness.CatalogEndpoint {
	if !c.Up(node) {
		return nil
	}
	return c.at(node)
}

// operator returns an operator that uses any node.
func (c *catalogRig) operator(i int) *harness.CatalogOperator {
	return &harness.CatalogOperator{
		Name: fmt.Sprintf("o%d", i+1), R: c.r, Rng: rand.New(rand.NewPCG(uint64(cmp.Or(*seedFlag, 1)), uint64(200+i))), Nodes: c.Nodes(),
		Endpoint: c.endpoint, Pool: c.pool, Sources: c.sources, CallTimeout: 2 * time.Second, Pause: 500 * time.Millisecond,
	}
}

// driver waits until a node loads the worker, or any worker if id is "", and returns that
// node.
func (c *catalogRig) driver(id, via string, within time.Duration) (node string) {
	for deadline := c.r.Now() + within; ; {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		node = c.API(via).Driver(ctx, id)
		cancel()
		if node != "" || c.r.Now() > deadline {
			return node
		}
		c.pause(10 * time.Millisecond)
	}
}

// lateLoad creates and starts a worker whose code is withheld, and returns the node that loads
// it.
func (c *catalogRig) lateLoad(name string) (code *lateCode, id, driver string) {
	c.t.Helper()
	code = c.late[name]
	o := c.operator(9)
	o.Name, o.Pool = "director-"+name, &harness.CatalogPool{} // keep it from the other operators
	id, err := o.CreateStarted(c.t.Context(), harness.NewWorker{Name: name, Source: code.source})
	if err != nil {
		c.t.Fatal(err)
	}
	select {
	case <-code.asked:
	case <-time.After(time.Minute):
		c.t.Fatalf("no node fetches %s\n%s", code.source, c.logs())
	}
	if driver = c.driver(id, c.up(), 5*time.Second); driver == "" {
		c.t.Fatal("no node is loading the worker")
	}
	return code, id, driver
}

// up returns a node that is probably running.
func (c *catalogRig) up() string {
	return cmp.Or(c.Leader(), c.Nodes()[0])
}

// killDriver kills a node and its guard while it waits for a worker's code, and then serves
// the code so that another node finishes the load. With again, the killed node restarts at
// once. It returns the time from the kill until the worker runs.
func (c *catalogRig) killDriver(name string, again bool) time.Duration {
	c.t.Helper()
	code, id, driver := c.lateLoad(name)
	healed := c.r.Fault("kill-driver", []string{driver}, "kill -9 "+driver+" with its guard, which loads "+name)
	at := c.r.Now()
	c.crashAll(driver)
	close(code.gate)
	if again {
		c.again(driver)
	}
	return c.finishedAfter(at, id, driver, c.again, healed)
}

// pauseDriver pauses the loading node for longer than its lease. Another node loads the
// worker, and the first one's result arrives too late.
func (c *catalogRig) pauseDriver(name string) time.Duration {
	c.t.Helper()
	code, id, driver := c.lateLoad(name)
	healed := c.r.Fault("stop", []string{driver}, "SIGSTOP "+driver+", which loads "+name)
	at := c.r.Now()
	c.Pause(driver)
	close(code.gate)
	return c.finishedAfter(at, id, driver, c.Resume, healed)
}

// finishedAfter waits until the worker runs, brings its failed driver back, and returns the
// time since at, or 0 if the worker did not run.
func (c *catalogRig) finishedAfter(at time.Duration, id, driver string, back func(node string), healed func()) time.Duration {
	c.t.Helper()
	run, ok := c.owner(fsm.WorkerKey(id), at, procSettings.TTL+8*time.Second)
	back(driver)
	c.ready(15*time.Second, driver)
	healed()
	if !ok {
		return 0
	}
	return run.Start - at
}

// crashAll kills a node, its guard and its commands.
func (c *catalogRig) crashAll(node string) {
	kids := descendants(c.Pid(node))
	c.Crash(node)
	for _, pid := range kids {
		sysproc.Kill(pid)
	}
}

func (c *catalogRig) again(node string) {
	c.t.Helper()
	if err := c.Start(node, false); err != nil {
		c.t.Fatal(err)
	}
}

// withGuards returns a fault that calls crashAll.
func (c *catalogRig) withGuards() harness.Fault {
	return harness.Fault{
		Name: "kill-all", Needs: []harness.Verb{harness.VerbCrash}, Weight: 14,
		Inject: func(_ context.Context, _ *harness.Nemesis, s harness.Step) error { c.crashAll(s.Node); return nil },
		Heal:   func(_ context.Context, n *harness.Nemesis, s harness.Step) error { return n.C.Start(s.Node, false) },
	}
}

// TestProcessCatalog changes the workers of three real nodes over HTTP. It kills and pauses
// nodes in the middle of loads, and then injects random faults.
func TestProcessCatalog(t *testing.T) {
	processTier(t)
	c := newCatalogRig(t, "workers of processes on loopback")
	octx, stop := context.WithCancel(c.ctx)
	var operating sync.WaitGroup
	for i := range 3 {
		o := c.operator(i)
		operating.Go(func() { o.Run(octx) })
	}
	t.Logf("driver killed, its node stays down: the worker runs after %v", c.killDriver("left", false))
	t.Logf("driver killed, its node starts at once: the worker runs after %v", c.killDriver("back", true))
	t.Logf("driver stopped for longer than the TTL: the worker runs after %v", c.pauseDriver("late"))

	faults := append(catalogFaults(func() string { return c.driver("", c.up(), 0) }), c.withGuards())
	can := slices.DeleteFunc(slices.Clone(faults), func(f harness.Fault) bool { return f.Available(c) != nil })
	steps := harness.Schedule(cmp.Or(*seedFlag, 1), can, c.Nodes(), cmp.Or(*catalogFlag, 5*time.Second))
	for i := range steps {
		steps[i].For = min(steps[i].For, 4*time.Second)
	}
	(&harness.Nemesis{C: c, R: c.r, Faults: faults}).Run(t.Context(), steps)
	stop()
	operating.Wait()
	c.ready(20*time.Second, c.Nodes()...)
	if err := harness.CatalogAtRest(t.Context(), c.r, c.at("n2"), c.pool, c.Processes.AwaitWorkers(t.Context(), 20*time.Second)); err != nil {
		t.Error(err)
	}
	rep := c.finish(steps, harness.CheckCatalogRecord, harness.CheckCatalogEvents, harness.CheckLostStart, harness.CheckLoadedSource)
	n := harness.CountCatalog(rep.History)
	t.Logf("%+v", n)
	if n.Workers < 8 || n.Changes < 40 || n.Starts < 10 {
		soakErrorf(t, "too little activity: %+v", n)
	}
}
