//go:build linux

package execrt_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/coord/worker/execrt"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/guard"
	"github.com/miwnode/miwnode/internal/testing/coordtest"
	"github.com/miwnode/miwnode/internal/testing/runtimetest"
	"github.com/miwnode/miwnode/internal/testing/testenv"
)

// renewingSpawner extends the guard's deadline before each command.
type renewingSpawner struct{ *guard.Guard }

func (s renewingSpawner) Spawn(ctx context.Context, spec guard.Spec) (*guard.Process, error) {
	if err := feed(s.Guard, time.Hour); err != nil {
		return nil, err
	}
	return s.Guard.Spawn(ctx, spec)
}

// A renewal can reach the node in time and its guard too late. The guard then stops the command
// under a lease that continues. However the command exits, the worker must run again.
func TestCatalog_RunsAgainAfterTheGuardsDeadline(t *testing.T) {
	testenv.SkipSlow(t)
	for _, does := range []string{"finish", "stay"} {
		t.Run(does, func(t *testing.T) {
			g, err := guard.Start(guard.Config{})
			if err != nil {
				t.Fatal(err)
			}
			defer g.Close(context.Background())
			store, err := artifact.Open(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			world, log := coordtest.New(coordtest.Timing{}), runtimetest.NewLog(t)
			defer world.Close()
			cat, err := worker.NewCatalog(world.Join("a"), func(c *worker.Config) {
				c.Runtimes = []worker.Runtime{newRuntime(t, func(c *execrt.Config) { c.Spawner = renewingSpawner{g} })}
				c.Artifacts = &worker.ArtifactFetcher{Store: store}
				c.Logger, c.DrainTimeout = slog.New(slog.NewJSONHandler(log, nil)), 100*time.Millisecond
			})
			if err != nil {
				t.Fatal(err)
			}
			var running sync.WaitGroup
			defer running.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			running.Go(func() { _ = cat.Run(ctx) })

			_, err = cat.Create(ctx, worker.Spec{
				Name: "it", Runtime: worker.RuntimeExec, Source: "testdata/behave.sh", Args: []string{does},
				Start: true, Restart: worker.RestartNever,
			})
			if err != nil {
				t.Fatal(err)
			}
			log.Await("it", "ready")
			if err := feed(g, time.Millisecond); err != nil {
				t.Fatal(err)
			}
			log.AwaitCount("it", "ready", 2)
		})
	}
}
