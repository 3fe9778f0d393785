package worker

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/artifact"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/asynclog"
)

// mirrorInterval is the least time between two looks of a Mirror at all workers.
const mirrorInterval = time.Second

// MirrorNode is what a Mirror needs of a node; *node.Node satisfies it.
type MirrorNode interface {
	// View is the local copy of the replicated state.
	View() *fsm.View
	// Watch wakes when the copy has changed in one of the topics, until stop.
	Watch(topics ...string) (wake <-chan struct{}, stop func())
}

// Mirror fetches the code of every worker into the store of one node,
// whether it runs there or not: so the code outlives the nodes that it came through,
// also when all of them are replaced one after the other. Each node runs its own.
type Mirror struct {
	State  MirrorNode
	Store  *artifact.Store
	Peers  Peers
	Logger *slog.Logger // nil discards

	_ struct{}
}

// Run mirrors until ctx ends. What can't be had is asked for again, with a growing pause.
func (m *Mirror) Run(ctx context.Context) {
	log := asynclog.Wrap(m.Logger)
	defer asynclog.Flush(log)
	wake, stop := m.State.Watch(fsm.WorkersTopic)
	defer stop()
	for failures := 0; ; {
		var again <-chan time.Time
		if err := m.fetchMissing(ctx); err == nil || ctx.Err() != nil {
			failures = 0
		} else {
			if failures++; failures == 1 {
				log.Warn("code of a worker could not be copied to this node; trying again", slog.Any("error", err))
			}
			again = time.After(coord.Backoff{}.Delay(failures, rand.Float64()))
		}
		select {
		case <-time.After(mirrorInterval):
		case <-ctx.Done():
			return
		}
		select {
		case <-wake:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

// fetchMissing tries each once, and returns the last error.
func (m *Mirror) fetchMissing(ctx context.Context) (last error) {
	tried := make(map[artifact.Digest]bool)
	for w := range m.State.View().Workers("") {
		for _, src := range mirrored(w) {
			d, err := artifact.ParseDigest(src.SHA256)
			if err != nil || tried[d] { // a runtime of somebody's own may have no artifacts
				continue
			}
			tried[d] = true
			if m.Store.Has(d) {
				continue
			}
			if err := m.Peers.FetchArtifact(ctx, d, m.Store); err != nil {
				last = err
			}
		}
	}
	return last
}

// mirrored are the sources of a worker that some node should have. A URL that is yet
// to be loaded is none, nor is what failed to load: that might be asked for for ever.
func mirrored(w *fsm.Worker) (sources []*fsm.Source) {
	if w.Runtime == RuntimeFunc {
		return nil
	}
	if w.Current != nil {
		sources = append(sources, w.Current)
	}
	if w.State == fsm.WorkerLoading && !artifact.IsURL(w.Next.Text) {
		sources = append(sources, w.Next)
	}
	return sources
}
