package service

import (
	"context"
	"io"
	"path/filepath"
	"slices"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/app/builtin"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/metric"
	"github.com/miwnode/miwnode/internal/shared/work"
)

// AddRuntime lets the node run the workers of a runtime, unless Config.NoWorkers is set.
// Without one, the node only stores the code of workers.
func (s *Service) AddRuntime(r worker.Runtime) { s.runtimes = append(s.runtimes, r) }

// openRuntimes returns the runtimes that this node can use.
func (s *Service) openRuntimes() (usable []worker.Runtime, err error) {
	timing := s.cfg.Node.Timing.WithDefaults()
	host := builtin.Host{DataDir: s.Node.DataDir(), Socket: s.cfg.API.Socket, StopBudget: timing.StopBudget, KillTimeout: timing.KillTimeout, Log: s.Log}
	if !s.simulated {
		host.Spawner = s.Node
	}
	for _, r := range s.runtimes {
		if b, ok := r.(*builtin.Runtime); ok {
			if r, err = b.Open(host); err != nil {
				return nil, err
			} else if r == nil {
				continue
			}
			if c, ok := r.(io.Closer); ok {
				s.opened = append(s.opened, c)
			}
			s.NeedsSocket = s.NeedsSocket || b.Kind == worker.RuntimeExec
			r = externalRuntime{r}
		}
		usable = append(usable, r)
	}
	return usable, nil
}

// externalRuntime is a built-in runtime that the application cannot have wrapped in its own code.
type externalRuntime struct{ worker.Runtime }

func (r externalRuntime) Load(ctx context.Context, p worker.Program) (worker.Unit, error) {
	unit, err := r.Runtime.Load(ctx, p)
	if err != nil {
		return nil, err
	}
	return externalUnit{unit}, nil
}

type externalUnit struct{ worker.Unit }

func (u externalUnit) Run(ctx context.Context, run worker.Run) error {
	coord.DeclareCode(run.Lease, work.OnlyExternal)
	return u.Unit.Run(ctx, run)
}

func (s *Service) closeRuntimes() {
	for _, r := range s.opened {
		_ = r.Close() // it only frees memory
	}
}

// CheckRuntime refuses a runtime that is neither built in nor added to this node.
func (s *Service) CheckRuntime(name string) error {
	if name == worker.RuntimeExec || name == worker.RuntimeWasm || name == worker.RuntimeFunc ||
		slices.ContainsFunc(s.runtimes, func(r worker.Runtime) bool { return r.Name() == name }) {
		return nil
	}
	return fsm.Errorf(fsm.CodeInvalidArgument, "unknown runtime %q: use exec, wasm, func or one that this replica has added", name)
}

// OpenStore makes the node store the code of workers. New calls it.
func (s *Service) OpenStore() (err error) {
	if s.store, err = artifact.Open(filepath.Join(s.Node.DataDir(), artifactDir)); err == nil {
		s.Node.ServeArtifacts(s.store)
	}
	return err
}

// openWorkers adds the tasks that mirror the code of all workers, remove unreferenced code
// and run workers. It returns the API options that expose them.
func (s *Service) openWorkers() ([]api.Option, error) {
	opts := []api.Option{api.WithMetrics(metric.Func(s.metrics.collect))}
	var artifacts worker.Artifacts
	if s.store != nil {
		opts = append(opts, api.WithArtifacts(s.store))
		artifacts = &worker.ArtifactFetcher{Store: s.store, Peers: s.Node, Web: artifact.NewWeb(artifact.WebConfig{AllowPrivate: s.cfg.AllowPrivateSources})}
	}
	if !s.simulated {
		s.Go((&worker.Sweeper{State: s.Node, Store: s.store, Logger: s.Log}).Run)
		s.Go((&worker.Mirror{State: s.Node, Store: s.store, Peers: s.Node, Logger: s.Log}).Run)
	}
	if s.cfg.NoWorkers {
		return opts, nil
	}
	runtimes, err := s.openRuntimes()
	if len(runtimes) == 0 {
		return opts, err
	}
	catalog, err := worker.NewCatalog(s.Cluster, func(c *worker.Config) {
		c.Runtimes, c.Artifacts, c.Hooks, c.Logger, c.Stuck = runtimes, artifacts, s.metrics.hooks(), s.cfg.Logger, s.stuck
		c.Declared = s.declaredWorkers
		c.Around = s.AroundWorker
	})
	if err != nil {
		return nil, err
	}
	s.Catalog = catalog
	s.goLogged("worker catalog stopped", func(ctx context.Context) error {
		if !s.awaitOnces(ctx, "") || !s.waitForFirstWorker(ctx) {
			return nil
		}
		return catalog.Run(ctx)
	})
	return append(opts, api.WithCatalog(catalog)), nil
}

// waitForFirstWorker waits until the catalog has a worker, so that a cluster without
// workers needs no group and no planner. It returns false if ctx is done first.
func (s *Service) waitForFirstWorker(ctx context.Context) bool {
	wake, stop := s.Cluster.Watch(fsm.WorkersTopic)
	defer stop()
	for s.Cluster.View().WorkerCount() == 0 {
		select {
		case <-wake:
		case <-ctx.Done():
			return false
		}
	}
	return true
}
