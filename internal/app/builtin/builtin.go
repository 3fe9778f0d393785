// Package builtin lets a service configure the exec and wasm runtimes without linking them.
package builtin

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord/worker"
	"github.com/miwnode/miwnode/internal/guard"
)

// Host is what a runtime needs from its service.
type Host struct {
	// Spawner is the node. It is nil in a simulation.
	Spawner interface {
		Spawn(context.Context, guard.Spec) (*guard.Process, error)
	}
	DataDir, Socket         string
	StopBudget, KillTimeout time.Duration
	Log                     *slog.Logger
}

// Runtime is a worker.Runtime that a service replaces with the result of Open.
type Runtime struct {
	Kind string
	// Open returns nil if the host cannot run such workers. The service closes an io.Closer.
	Open func(Host) (worker.Runtime, error)
}

func (r *Runtime) Name() string            { return r.Kind }
func (r *Runtime) Provides() []string      { return []string{r.Kind} }
func (r *Runtime) Check(worker.Spec) error { return nil }

func (r *Runtime) Load(context.Context, worker.Program) (worker.Unit, error) {
	return nil, worker.Errorf(worker.TypeRuntimeMissing, "%[1]srt.Default works only as the argument of App.AddRuntime: use %[1]srt.New", r.Kind)
}

// GuardAvailable is like guard.Available, but also tries to start a guard, so that the node offers
// no work that it cannot run. It ignores other failures, which stop the node when it starts.
func GuardAvailable() error { return guardAvailable() }

var guardAvailable = sync.OnceValue(func() error {
	if g, err := guard.Start(guard.Config{}); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = g.Close(ctx) // after the timeout, it kills the guard
	} else if errors.Is(err, guard.ErrUnsupported) {
		return err
	}
	return guard.Available()
})
