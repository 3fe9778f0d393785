package service

import (
	"context"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/fsm"
)

// AddRuntime lets the node run the workers of a runtime, unless Config.NoWorkers is set.
// Without one, the node only stores the code of workers.
func (s *Service) AddRuntime(r worker.Runtime) { s.runtimes = append(s.runtimes, r) }

// openWorkers adds the tasks that mirror the code of all workers, remove unreferenced code
// and run workers. It returns the API options that expose them.
func (s *Service) openWorkers() ([]api.Option, error) {
	opts := []api.Option{api.WithMetrics(s.metrics.registry)}
	var artifacts worker.Artifacts
	if s.store != nil {
		opts = append(opts, api.WithArtifacts(s.store))
		artifacts = &worker.ArtifactFetcher{Store: s.store, Peers: s.Node, Web: artifact.NewWeb(artifact.WebConfig{AllowPrivate: s.cfg.AllowPrivateSources})}
		s.Go((&worker.Sweeper{State: s.Node, Store: s.store, Logger: s.Log}).Run)
		s.Go((&worker.Mirror{State: s.Node, Store: s.store, Peers: s.Node, Logger: s.Log}).Run)
	}
	if s.cfg.NoWorkers || len(s.runtimes) == 0 {
		return opts, nil
	}
	catalog, err := worker.NewCatalog(s.Cluster, func(c *worker.Config) {
		c.Runtimes, c.Artifacts, c.Hooks, c.Logger, c.Stuck = s.runtimes, artifacts, s.metrics.hooks(), s.cfg.Logger, s.stuck
	})
	if err != nil {
		return nil, err
	}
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
