package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/coord/worker/wasmrt"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/guard"
	"github.com/miwnode/miwnode/node"
)

// workerConfig holds the worker settings.
type workerConfig struct {
	run          bool // load and run workers
	allowPrivate bool // allow source URLs with private addresses
}

// Subdirectories of the data directory.
const (
	artifactDir = "artifacts"
	runDir      = "run"
)

// workerService stores worker code on this node and, if enabled, runs workers.
type workerService struct {
	node    *node.Node
	store   *artifact.Store
	catalog *worker.Catalog // nil if the node runs no workers
	wasm    *wasmrt.Runtime // used by the catalog
	metrics *workerMetrics
	log     *slog.Logger
}

func newWorkerService(n *node.Node, cfg startConfig) (*workerService, error) {
	w := &workerService{node: n, metrics: newWorkerMetrics(), log: cfg.log.With("node", n.ID())}
	var err error
	if w.store, err = artifact.Open(filepath.Join(cfg.node.DataDir, artifactDir)); err != nil {
		return nil, err
	}
	n.ServeArtifacts(w.store)
	if !cfg.workers.run {
		return w, nil
	}
	if w.wasm, err = wasmrt.New(wasmrt.Config{}); err != nil {
		return nil, err
	}
	if err := w.openCatalog(cfg); err != nil {
		return nil, errors.Join(err, w.wasm.Close())
	}
	return w, nil
}

// openCatalog creates the catalog. The exec runtime is available only with a guard.
func (w *workerService) openCatalog(cfg startConfig) error {
	runtimes := []worker.Runtime{w.wasm}
	if err := guard.Available(); err != nil {
		w.log.Warn("this node cannot run exec workers", "error", fmt.Errorf("%w: %w", node.ErrNoGuard, err))
	} else {
		timing := cfg.node.Timing.WithDefaults()
		exec, err := execrt.New(execrt.Config{
			Spawner: w.node, Dir: filepath.Join(cfg.node.DataDir, runDir), Addr: cmdutil.SocketPath(cfg.node.DataDir), StopBudget: timing.StopBudget, KillTimeout: timing.KillTimeout,
		})
		if err != nil {
			return err
		}
		runtimes = append(runtimes, exec)
	}
	var err error
	w.catalog, err = worker.NewCatalog(w.node, func(c *worker.Config) {
		c.Runtimes = runtimes
		c.Artifacts = &worker.ArtifactFetcher{Store: w.store, Peers: w.node, Web: artifact.NewWeb(artifact.WebConfig{AllowPrivate: cfg.workers.allowPrivate})}
		c.Hooks = w.metrics.hooks()
		c.Logger = cfg.log
		// The node need not exit over a stuck run: the guard kills a command by the same
		// deadline, and a module stops when its context is canceled.
		c.Stuck.WhenLost = coord.PolicyReport
	})
	return err
}

// apiOptions returns the API options that expose the workers.
func (w *workerService) apiOptions() []api.Option {
	opts := []api.Option{api.WithArtifacts(w.store), api.WithMetrics(w.metrics.registry)}
	if w.catalog != nil {
		opts = append(opts, api.WithCatalog(w.catalog))
	}
	return opts
}

// run mirrors the code of all workers, removes unreferenced code, and joins the workers
// group once a worker exists. It returns when ctx is done and all runs have stopped.
func (w *workerService) run(ctx context.Context) {
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { (&worker.Sweeper{State: w.node, Store: w.store, Logger: w.log}).Run(ctx) })
	background.Go(func() { (&worker.Mirror{State: w.node, Store: w.store, Peers: w.node, Logger: w.log}).Run(ctx) })
	if w.catalog == nil || !w.waitForFirstWorker(ctx) {
		return
	}
	if err := w.catalog.Run(ctx); err != nil {
		w.log.Error("worker catalog stopped", "error", err)
	}
}

// waitForFirstWorker waits until the catalog has a worker, so that a cluster without
// workers needs no group and no planner. It returns false if ctx is done first.
func (w *workerService) waitForFirstWorker(ctx context.Context) bool {
	wake, stop := w.node.Watch(fsm.WorkersTopic)
	defer stop()
	for w.node.View().WorkerCount() == 0 {
		select {
		case <-wake:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (w *workerService) close() {
	if w.wasm != nil {
		_ = w.wasm.Close() // all runs have stopped
	}
}
