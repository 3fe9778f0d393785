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

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/load"
	"github.com/miwnode/miwnode/internal/platform/localcluster"
	"github.com/miwnode/miwnode/internal/platform/sysproc"
	"github.com/miwnode/miwnode/internal/wire"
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
		return s.run(ctx, run.WorkerID, n, run.Draining())
	}})
}

// startCatalogs runs a catalog on every node of c, each with its own runtime.
func (c *cluster) startCatalogs(runtime func(*node.Node) worker.Runtime) (catalogs []*worker.Catalog, err error) {
	for _, n := range c.nodes {
		cat, err := worker.NewCatalog(n, func(c *worker.Config) { c.Runtimes = []worker.Runtime{runtime(n)} })
		if err != nil {
			return nil, err
		}
		catalogs = append(catalogs, cat)
		c.work.start(cat.Run)
	}
	return catalogs, nil
}

// createWorkers creates benchWorkers workers from 16 callers across the three nodes. All but the
// last idle workers are started.
func createWorkers(ctx context.Context, catalogs []*worker.Catalog, idle int) error {
	const callers = 16
	var wg sync.WaitGroup
	errs := make([]error, callers)
	for caller := range callers {
		wg.Go(func() {
			for i := caller; i < benchWorkers && errs[caller] == nil; i += callers {
				_, errs[caller] = catalogs[caller%3].Create(ctx, worker.Spec{Name: "w" + strconv.Itoa(i), Runtime: worker.RuntimeFunc, Source: benchFunc, Start: i < benchWorkers-idle})
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// benchWorkerCreate measures sequential creates through a follower. The workers stay in
// the loading state.
func benchWorkerCreate(ctx context.Context, c *cluster) (load.Row, error) {
	catalogs, err := c.startCatalogs(func(*node.Node) worker.Runtime { return stalledRuntime{} })
	if err != nil {
		return load.Row{}, err
	}
	at := catalogs[(c.leader+1)%3]
	var calls []time.Duration
	for i := range 100 {
		begin := time.Now()
		if _, err := at.Create(ctx, worker.Spec{Name: "w" + strconv.Itoa(i), Runtime: worker.RuntimeFunc, Source: benchFunc, Start: true}); err != nil {
			return load.Row{}, err
		}
		calls = append(calls, time.Since(begin))
		if err := syncutil.Sleep(ctx, 20*time.Millisecond); err != nil { // let the cluster go idle
			return load.Row{}, err
		}
	}
	return load.Row{Callers: 1, P50: load.MS(load.Quantile(calls, 0.5)), P99: load.MS(load.Quantile(calls, 0.99))}, nil
}

func benchWorkerStart(ctx context.Context, c *cluster) (load.Row, error) {
	tracker := newRunTracker()
	catalogs, err := c.startCatalogs(tracker.runtime)
	if err != nil {
		return load.Row{}, err
	}
	begin := time.Now()
	if err := createWorkers(ctx, catalogs, 0); err != nil {
		return load.Row{}, err
	}
	if err := tracker.waitForTotal(ctx, benchWorkers); err != nil {
		return load.Row{}, err
	}
	return load.Row{Callers: 16, P50: load.MS(time.Since(begin)), Overlap: tracker.overlaps}, nil
}

// benchWorkerRestore restarts all three nodes. It measures the time from the election of a
// leader until every worker is back in its earlier state.
func benchWorkerRestore(ctx context.Context, c *cluster) (load.Row, error) {
	const idle = benchWorkers / 5
	tracker := newRunTracker()
	catalogs, err := c.startCatalogs(tracker.runtime)
	if err != nil {
		return load.Row{}, err
	}
	if err := createWorkers(ctx, catalogs, idle); err != nil {
		return load.Row{}, err
	}
	if err := c.waitForWorkerStates(ctx, tracker, benchWorkers-idle); err != nil {
		return load.Row{}, err
	}
	c.nodeRuns.stop()
	c.work.stop()
	if err := c.boot(); err != nil {
		return load.Row{}, err
	}
	if _, err := c.startCatalogs(tracker.runtime); err != nil {
		return load.Row{}, err
	}
	for !slices.ContainsFunc(c.nodes, func(n *node.Node) bool { return n.Status().Role == node.RoleLeader }) {
		if err := syncutil.Sleep(ctx, time.Millisecond); err != nil {
			return load.Row{}, err
		}
	}
	begin := time.Now()
	if err := c.waitForWorkerStates(ctx, tracker, benchWorkers-idle); err != nil {
		return load.Row{}, err
	}
	took := time.Since(begin)
	return load.Row{P50: load.MS(took), Overlap: tracker.overlaps}, c.ready(ctx)
}

// waitForWorkerStates waits until the given number of workers run and all others are
// stopped.
func (c *cluster) waitForWorkerStates(ctx context.Context, tracker *runTracker, running int) error {
	if err := tracker.waitForTotal(ctx, running); err != nil {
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

// benchWorkerLoad kills a follower and its guard while the follower downloads the code of a
// worker, and measures the time until the worker is loaded. Downloads succeed from then on.
func benchWorkerLoad(restart bool) measurement {
	return func(ctx context.Context, b *bench) (row load.Row, err error) {
		o, err := b.startGatedServer()
		if err != nil {
			return row, err
		}
		defer func() { err = errors.Join(err, o.close()) }()
		c, err := b.startProcesses(ctx, []string{"SSL_CERT_FILE=" + o.caFile()}, "--allow-private-sources")
		if err != nil {
			return row, err
		}
		defer func() { err = errors.Join(err, c.close()) }()
		var created wire.WorkerChanged
		create := admin.Request{Method: "POST", Path: "/v1/workers", Body: wire.CreateWorkerRequest{
			Name: "bench", Runtime: worker.RuntimeExec, Source: o.url, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(gatedCode))),
		}}
		if _, err := c.procs[0].client.Do(ctx, create, &created); err != nil {
			return row, err
		}
		if err := receive(ctx, o.requested); err != nil {
			return row, err
		}
		loader, err := c.waitForHolder(ctx, fsm.LoadKey(created.WorkerID), 0)
		if err != nil {
			return row, err
		}
		survivor := c.procs[(loader+1)%3]
		if err := c.placeLeader(ctx, func(leader int) bool { return leader != loader }); err != nil {
			return row, err
		}
		for g := (wire.Group{}); len(g.Members) < 3; {
			if err := syncutil.Sleep(ctx, 5*time.Millisecond); err != nil {
				return row, err
			}
			if err := survivor.get(ctx, "/v1/groups/"+fsm.WorkersGroup, &g); err != nil {
				return row, err
			}
		}
		guards := localcluster.Children(c.procs[loader].PID())
		begin := time.Now()
		c.procs[loader].Kill()
		for _, pid := range guards {
			sysproc.Kill(pid)
		}
		close(o.gate)
		if restart {
			if err := c.start(c.procs[loader]); err != nil {
				return row, err
			}
		}
		for w := (wire.Worker{}); w.State != fsm.WorkerStopped.String(); {
			if err := syncutil.Sleep(ctx, 5*time.Millisecond); err != nil {
				return row, err
			}
			if err := survivor.get(ctx, "/v1/workers/"+created.WorkerID, &w); err != nil {
				return row, err
			}
			if w.State == fsm.WorkerLoadFailed.String() {
				return row, fmt.Errorf("the load failed: %+v", w.Error)
			}
		}
		return load.Row{P50: load.MS(time.Since(begin))}, nil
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

func (o *gatedServer) close() error {
	return errors.Join(o.srv.Close(), os.RemoveAll(o.dir))
}
