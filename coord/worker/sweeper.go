package worker

import (
	"context"
	"log/slog"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/shared/workercode"
)

// Sweeper timing.
const (
	// ArtifactGrace is how long an unreferenced artifact is kept after it was stored. It
	// covers the time between an upload and the creation of its worker.
	ArtifactGrace = time.Hour
	// sweepEvery is the interval between sweeps.
	sweepEvery = 10 * time.Minute
)

// SweeperNode is the part of a node that a Sweeper uses. *node.Node implements it.
type SweeperNode interface {
	// View returns the local replica of the replicated state.
	View() *fsm.View
	// Barrier waits until the replica includes every write acknowledged before the call.
	Barrier(ctx context.Context) error
}

// Sweeper removes unreferenced artifacts from one node's store. An artifact is referenced if a
// worker is running or loading it, or has it in its history, from which it can be reloaded.
// Each node sweeps its own store.
type Sweeper struct {
	State SweeperNode
	Store *artifact.Store
	// Grace is how long an unreferenced artifact is kept after it was stored, by the wall
	// clock. Defaults to ArtifactGrace.
	Grace  time.Duration
	Logger *slog.Logger // nil discards

	_ struct{}
}

// Run sweeps every ten minutes until ctx is done.
func (s *Sweeper) Run(ctx context.Context) {
	log := asynclog.Wrap(s.Logger)
	defer asynclog.Flush(log)
	t := time.NewTicker(sweepEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			s.sweep(ctx, log)
		case <-ctx.Done():
			return
		}
	}
}

// sweep removes nothing unless the replica is known to be current. The replica of a node that
// has just started has no workers yet.
func (s *Sweeper) sweep(ctx context.Context, log *slog.Logger) {
	limit, cancel := context.WithTimeout(ctx, submitTimeout)
	defer cancel()
	before := time.Now().Add(-s.grace())
	if s.State.Barrier(limit) != nil {
		return // without a quorum, the references are unknown
	}
	names := workercode.Referenced(s.State.View())
	removed, err := s.Store.Sweep(before, func(d artifact.Digest) bool { return names[d.String()] })
	switch {
	case err != nil:
		log.Warn("could not remove unreferenced artifacts", slog.Any("error", err))
	case removed > 0:
		log.Info("removed unreferenced artifacts", slog.Int("artifacts", removed))
	}
}

func (s *Sweeper) grace() time.Duration {
	if s.Grace > 0 {
		return s.Grace
	}
	return ArtifactGrace
}
