package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/miwnode/miwnode/coord"
)

// Work is the function that simulated runs execute. It records each start and stop. A run
// usually lasts until it is cancelled, but at random it may return, fail or panic on its own,
// or use nearly all of its stop budget.
type Work struct {
	R *Recorder
	// Budget is how long work may take to stop once it is cancelled.
	Budget time.Duration
	// If Stubborn is not 0, one in that many runs ignores the loss of its lease, which forces
	// the process to exit.
	Stubborn int
	// Late makes every run use nearly all of the budget.
	Late bool
	// Restless is the percentage of runs that finish on their own. Half of those fail, which
	// passes the key on.
	Restless int

	mu  sync.Mutex // also guards Restless and Stubborn once runs have started
	rng *rand.Rand // guarded by mu; shared by the runs of all nodes
}

// Calm makes later runs last until they are cancelled, and then stop.
func (w *Work) Calm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Restless, w.Stubborn = 0, 0
}

// NewWork returns a Work whose random choices are determined by seed.
func NewWork(r *Recorder, seed int64, budget time.Duration) *Work {
	return &Work{R: r, Budget: budget, Restless: 15, rng: rand.New(rand.NewPCG(uint64(seed), 0x776f726b))}
}

// errWork is the error of a run that fails.
var errWork = errors.New("injected work failure")

// Grant describes the lease and the process of a run.
type Grant struct {
	Proc, Node, Key string
	Token           uint64
	Valid           func() bool     // reports whether the lease is valid
	Draining        <-chan struct{} // closed when the run is asked to finish; may be nil
	Dead            <-chan struct{} // closed when the process dies
}

// Do executes one run.
func (w *Work) Do(ctx context.Context, g Grant) error {
	w.mu.Lock()
	var (
		how         = w.rng.IntN(100)
		lasts       = draw(w.rng, time.Second, 15*time.Second)
		stops       = draw(w.rng, 0, w.Budget*9/10)
		late        = w.rng.IntN(3) == 0
		ignoresLoss = w.Stubborn > 0 && w.rng.IntN(w.Stubborn) == 0
		most        = w.Restless
		obeys       = g.Draining != nil && w.rng.IntN(3) > 0
	)
	w.mu.Unlock()
	if late || w.Late {
		stops = w.Budget * 9 / 10
	}
	run := w.R.Start(Run{Proc: g.Proc, Node: g.Node, Key: g.Key, Token: g.Token}, g.Valid)
	defer run.Stop()

	ends := make(<-chan time.Time)
	if how < most {
		t := time.NewTimer(lasts)
		defer t.Stop()
		ends = t.C
	}
	finish := g.Draining
	if !obeys {
		finish = nil // ignore the request and run until cancelled
	}
	select {
	case <-ends:
		switch how % 4 {
		case 0, 1:
			return nil
		case 2:
			return errWork
		}
		panic(errWork)
	case <-finish:
	case <-ctx.Done():
	case <-g.Dead:
		return context.Canceled
	}
	// Work that does not stop keeps its lease indefinitely, and must be stopped by force once
	// the lease is lost.
	if ignoresLoss && errors.Is(context.Cause(ctx), coord.ErrLost) {
		<-g.Dead
		return context.Canceled
	}
	t := time.NewTimer(stops)
	defer t.Stop()
	select {
	case <-t.C:
	case <-g.Dead:
	}
	if ctx.Err() == nil {
		return nil // finished on request
	}
	return context.Cause(ctx)
}
