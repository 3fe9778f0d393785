package worker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/shared/workercode"
)

// mirrorInterval is the minimum time between two scans of all workers.
const mirrorInterval = time.Second

// MirrorNode is the part of a node that a Mirror uses. *node.Node implements it.
type MirrorNode interface {
	// View returns the local replica of the replicated state.
	View() *fsm.View
	// Watch signals wake when one of the topics changes in the replica, until stop is called.
	Watch(topics ...string) (wake <-chan struct{}, stop func())
}

// Mirror fetches the current and previous code of every worker into one node's store, wherever the
// worker runs. The code then outlives the nodes that first received it, even if all nodes are
// replaced one at a time. Each node runs its own Mirror.
type Mirror struct {
	State  MirrorNode
	Store  *artifact.Store
	Peers  Peers
	Logger *slog.Logger // nil discards

	_ struct{}
}

// Run mirrors code until ctx is done. Failed fetches are retried with backoff.
func (m *Mirror) Run(ctx context.Context) {
	log := asynclog.Wrap(m.Logger)
	defer asynclog.Flush(log)
	wake, stop := m.State.Watch(fsm.WorkersTopic)
	defer stop()
	lost := make(map[artifact.Digest]bool)
	for failures := 0; ; {
		var again <-chan time.Time
		if err := m.fetchMissing(ctx); err == nil || ctx.Err() != nil {
			failures = 0
		} else {
			if failures++; failures == 3 { // a node that has just started may not reach its peers yet
				log.Warn("could not copy worker code to this node; retrying", slog.Any("error", err))
			}
			again = time.After(coord.Backoff{}.Delay(failures, rand.Float64()))
		}
		if !m.fetchPrevious(ctx, lost) && again == nil {
			again = time.After(retryBackoff.Max)
		}
		if syncutil.Sleep(ctx, mirrorInterval) != nil {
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

// fetchMissing tries once to fetch each missing artifact, and returns the last error.
func (m *Mirror) fetchMissing(ctx context.Context) (last error) {
	tried := make(map[artifact.Digest]bool)
	for w := range m.State.View().Workers("") {
		for _, src := range mirrored(w) {
			d, err := artifact.ParseDigest(src.SHA256)
			if err != nil || tried[d] { // a custom runtime may have no artifacts
				continue
			}
			tried[d] = true
			if m.Store.Has(d) {
				continue
			}
			if err := m.Peers.FetchArtifact(ctx, d, m.Store); err != nil {
				last = fmt.Errorf("worker %q: %w", w.Name, err)
			}
		}
	}
	return last
}

// fetchPrevious fetches the code for rollbacks, and returns false if it should be called again. It
// adds code that no member has to lost. That needs no warning, because no worker runs it.
func (m *Mirror) fetchPrevious(ctx context.Context, lost map[artifact.Digest]bool) bool {
	var missing []artifact.Digest
	for w := range m.State.View().Workers("") {
		if src := workercode.Previous(w); src != nil {
			if d, err := artifact.ParseDigest(src.SHA256); err == nil && !lost[d] && !m.Store.Has(d) {
				missing = append(missing, d)
			}
		}
	}
	// Stop at the first failure, so that an unresponsive member does not delay current code for long.
	for _, i := range rand.Perm(len(missing)) {
		if err := m.Peers.FetchArtifact(ctx, missing[i], m.Store); errors.Is(err, artifact.ErrNotFound) {
			lost[missing[i]] = true
		} else if err != nil {
			return false
		}
	}
	return true
}

// mirrored returns the sources of w that some node should have. It omits a URL that is not
// loaded yet and a source that failed to load, because requests for those might never succeed.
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
