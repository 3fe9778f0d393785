package bench

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/load"
	"github.com/miwnode/miwnode/node"
	"github.com/miwnode/miwnode/transport"
)

// benchWorkers is the number of workers in the worker-start and worker-restore cells.
const benchWorkers = 1000

// benchFunc names the function that the workers of an in-process cluster run.
const benchFunc = "bench"

// stalledRuntime is a runtime whose loads never finish.
type stalledRuntime struct{}

func (stalledRuntime) Name() string { return worker.RuntimeFunc }

func (stalledRuntime) Provides() []string { return []string{worker.RuntimeFunc + ":" + benchFunc} }

func (stalledRuntime) Check(worker.Spec) error { return nil }

func (stalledRuntime) Load(ctx context.Context, _ worker.Program) (worker.Unit, error) {
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

// runtime returns a worker runtime for n that reports its runs to s.
func (s *runTracker) runtime(n *node.Node) worker.Runtime {
	return worker.Funcs(map[string]func(context.Context, worker.Run) error{benchFunc: func(ctx context.Context, run worker.Run) error {
		defer s.begin(run.WorkerID, n.ID())()
		select {
		case <-run.Draining():
		case <-ctx.Done():
		}
		return nil
	}})
}

// benchCatalogs holds the worker catalog of each node in a cluster.
type benchCatalogs struct {
	all   []*worker.Catalog
	stop  context.CancelFunc
	ended sync.WaitGroup
}

// startCatalogs runs a catalog on every node of c, each with its own runtime.
func (c *cluster) startCatalogs(ctx context.Context, runtime func(*node.Node) worker.Runtime) (*benchCatalogs, error) {
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	w := &benchCatalogs{stop: stop}
	for _, n := range c.nodes {
		cat, err := worker.NewCatalog(n, func(c *worker.Config) { c.Runtimes = []worker.Runtime{runtime(n)} })
		if err != nil {
			w.close()
			return nil, err
		}
		w.all = append(w.all, cat)
		w.ended.Go(func() { _ = cat.Run(runCtx) })
	}
	return w, nil
}

func (w *benchCatalogs) close() {
	w.stop()
	w.ended.Wait()
}

// create creates benchWorkers workers from 16 callers across the three nodes. All but the
// last idle workers are started.
func (w *benchCatalogs) create(ctx context.Context, idle int) error {
	const callers = 16
	var wg sync.WaitGroup
	errs := make([]error, callers)
	for caller := range callers {
		wg.Go(func() {
			for i := caller; i < benchWorkers && errs[caller] == nil; i += callers {
				_, errs[caller] = w.all[caller%3].Create(ctx, worker.Spec{Name: "w" + strconv.Itoa(i), Runtime: worker.RuntimeFunc, Source: benchFunc, Start: i < benchWorkers-idle})
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// benchWorkerCreate measures sequential creates through a follower. The workers stay in
// the loading state.
func benchWorkerCreate(ctx context.Context, b *bench) (load.Row, error) {
	return b.inCluster(ctx, func(c *cluster) (load.Row, error) {
		w, err := c.startCatalogs(ctx, func(*node.Node) worker.Runtime { return stalledRuntime{} })
		if err != nil {
			return load.Row{}, err
		}
		defer w.close()
		at := w.all[(c.leader+1)%3]
		var calls []time.Duration
		for i := range 100 {
			begin := time.Now()
			if _, err := at.Create(ctx, worker.Spec{Name: "w" + strconv.Itoa(i), Runtime: worker.RuntimeFunc, Source: benchFunc, Start: true}); err != nil {
				return load.Row{}, err
			}
			calls = append(calls, time.Since(begin))
			if err := pause(ctx, 20*time.Millisecond); err != nil { // let the cluster go idle
				return load.Row{}, err
			}
		}
		return load.Row{Callers: 1, P50: load.MS(load.Quantile(calls, 0.5)), P99: load.MS(load.Quantile(calls, 0.99))}, nil
	})
}

func benchWorkerStart(ctx context.Context, b *bench) (load.Row, error) {
	return b.inCluster(ctx, func(c *cluster) (load.Row, error) {
		tracker := newRunTracker()
		w, err := c.startCatalogs(ctx, tracker.runtime)
		if err != nil {
			return load.Row{}, err
		}
		defer w.close()
		begin := time.Now()
		if err := w.create(ctx, 0); err != nil {
			return load.Row{}, err
		}
		if err := c.waitForRuns(ctx, tracker, benchWorkers); err != nil {
			return load.Row{}, err
		}
		return load.Row{Callers: 16, P50: load.MS(time.Since(begin)), Overlap: tracker.overlaps}, nil
	})
}

// waitForRuns waits until the nodes run exactly want workers.
func (c *cluster) waitForRuns(ctx context.Context, tracker *runTracker, want int) error {
	return tracker.wait(ctx, func(by map[string]int) bool {
		sum := 0
		for _, n := range c.nodes {
			sum += by[n.ID()]
		}
		return sum == want
	})
}

// benchWorkerRestore restarts all three nodes. It measures the time from the election of a
// leader until every worker is back in its earlier state.
func benchWorkerRestore(ctx context.Context, b *bench) (load.Row, error) {
	return b.inCluster(ctx, func(c *cluster) (load.Row, error) {
		const idle = benchWorkers / 5
		tracker := newRunTracker()
		w, err := c.startCatalogs(ctx, tracker.runtime)
		if err != nil {
			return load.Row{}, err
		}
		defer func() { w.close() }()
		if err := w.create(ctx, idle); err != nil {
			return load.Row{}, err
		}
		if err := c.waitForWorkerStates(ctx, tracker, benchWorkers-idle); err != nil {
			return load.Row{}, err
		}
		c.shutdown()
		w.close()
		if err := c.boot(ctx); err != nil {
			return load.Row{}, err
		}
		if w, err = c.startCatalogs(ctx, tracker.runtime); err != nil {
			return load.Row{}, err
		}
		for !slices.ContainsFunc(c.nodes, func(n *node.Node) bool { return n.Status().Role == node.RoleLeader }) {
			if err := pause(ctx, time.Millisecond); err != nil {
				return load.Row{}, err
			}
		}
		begin := time.Now()
		if err := c.waitForWorkerStates(ctx, tracker, benchWorkers-idle); err != nil {
			return load.Row{}, err
		}
		took := time.Since(begin)
		return load.Row{P50: load.MS(took), Overlap: tracker.overlaps}, c.ready(ctx)
	})
}

// waitForWorkerStates waits until the given number of workers run and all others are
// stopped.
func (c *cluster) waitForWorkerStates(ctx context.Context, tracker *runTracker, running int) error {
	if err := c.waitForRuns(ctx, tracker, running); err != nil {
		return err
	}
	return waitFor(ctx, c.nodes[0], fsm.WorkersTopic, func(v *fsm.View) bool {
		states := map[fsm.WorkerState]int{}
		for w := range v.Workers("") {
			states[w.State]++
		}
		return states[fsm.WorkerRunning] == running && states[fsm.WorkerStopped] == benchWorkers-running
	})
}

func benchWorkerLoadKilled(ctx context.Context, b *bench) (load.Row, error) {
	return b.workerLoad(ctx, false)
}

func benchWorkerLoadRestart(ctx context.Context, b *bench) (load.Row, error) {
	return b.workerLoad(ctx, true)
}

// workerLoad kills a follower and its guard while the follower downloads the code of a
// worker, and measures the time until the worker is loaded. Downloads succeed from then
// on.
func (b *bench) workerLoad(ctx context.Context, restart bool) (row load.Row, err error) {
	o, err := b.startGatedServer()
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	c, err := b.startProcessesWith(ctx, []string{"SSL_CERT_FILE=" + o.caFile()}, "--allow-private-sources")
	if err != nil {
		return row, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	var created api.WorkerChanged
	create := api.Request{Method: "POST", Path: "/v1/workers", Body: api.CreateWorkerRequest{
		Name: "bench", Runtime: worker.RuntimeExec, Source: o.url, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(gatedCode))),
	}}
	if _, err := c.procs[0].client.Do(ctx, create, &created); err != nil {
		return row, err
	}
	if err := o.next(ctx); err != nil {
		return row, err
	}
	loader, err := c.loadingNode(ctx, created.WorkerID)
	if err != nil {
		return row, err
	}
	survivor := c.procs[(loader+1)%3]
	if leader, err := c.leader(ctx); err != nil {
		return row, err
	} else if leader == loader {
		if err := c.transferLeadership(ctx, leader, (loader+1)%3); err != nil {
			return row, err
		}
	}
	for g := (api.Group{}); len(g.Members) < 3; {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return row, err
		}
		if _, err := survivor.client.Do(ctx, api.Request{Method: "GET", Path: "/v1/groups/" + fsm.WorkersGroup}, &g); err != nil {
			return row, err
		}
	}
	guards := c.procs[loader].guards()
	begin := time.Now()
	c.procs[loader].kill()
	for _, pid := range guards {
		sysproc.Kill(pid)
	}
	close(o.gate)
	if restart {
		if c.procs[loader], err = c.start(ctx, loader); err != nil {
			return row, err
		}
	}
	for w := (api.Worker{}); w.State != fsm.WorkerStopped.String(); {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return row, err
		}
		if _, err := survivor.client.Do(ctx, api.Request{Method: "GET", Path: "/v1/workers/" + created.WorkerID}, &w); err != nil {
			return row, err
		}
		if w.State == fsm.WorkerLoadFailed.String() {
			return row, fmt.Errorf("the load failed: %+v", w.Error)
		}
	}
	return load.Row{P50: load.MS(time.Since(begin))}, nil
}

// loadingNode returns the index of the node that is loading a worker.
func (c *processCluster) loadingNode(ctx context.Context, id string) (int, error) {
	for {
		var leases api.Leases
		get := api.Request{Method: "GET", Path: "/v1/leases", Query: map[string][]string{"key": {fsm.LoadKey(id)}}}
		if _, err := c.procs[0].client.Do(ctx, get, &leases); err != nil {
			return 0, err
		}
		for _, l := range leases.Leases {
			for i, p := range c.procs {
				if l.Holder != nil && p.status.NodeID == l.Holder.NodeID {
					return i, nil
				}
			}
		}
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return 0, err
		}
	}
}

// gatedCode is the code that a gatedServer serves.
const gatedCode = "#!/bin/sh\nexit 0\n"

// gatedServer is an https server that delays its responses until gate is closed.
type gatedServer struct {
	url       string
	dir       string
	gate      chan struct{}
	requested chan struct{}
	srv       *http.Server
}

func (o *gatedServer) caFile() string { return filepath.Join(o.dir, transport.CACertFile) }

// startGatedServer starts a gatedServer on loopback, with a certificate from a new CA.
func (b *bench) startGatedServer() (*gatedServer, error) {
	dir, err := os.MkdirTemp(b.dir, "s-")
	if err != nil {
		return nil, err
	}
	o := &gatedServer{dir: dir, gate: make(chan struct{}), requested: make(chan struct{}, 16)}
	own := filepath.Join(dir, "server")
	if err := errors.Join(transport.NewCA(dir), transport.NewNodeCert(dir, "server", []string{"127.0.0.1"}, own)); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(own, transport.NodeCertFile), filepath.Join(own, transport.NodeKeyFile))
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	o.url = fmt.Sprintf("https://%s/code", ln.Addr())
	o.srv = &http.Server{
		Handler: o, ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12},
	}
	go func() { _ = o.srv.ServeTLS(ln, "", "") }()
	return o, nil
}

// ServeHTTP implements http.Handler.
func (o *gatedServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o.requested <- struct{}{}
	select {
	case <-o.gate:
		_, _ = w.Write([]byte(gatedCode))
	case <-r.Context().Done():
	}
}

// next waits for a request.
func (o *gatedServer) next(ctx context.Context) error {
	select {
	case <-o.requested:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (o *gatedServer) close() error {
	return errors.Join(o.srv.Close(), os.RemoveAll(o.dir))
}
