package ownertest

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// config is what varies between seeds, apart from faults and delays.
type config struct {
	Keys     int           // of the large group
	Periodic bool          // its work returns, and is called again under the same grant
	Prepare  bool          // groups have a Prepare step
	Latency  time.Duration // between nodes
}

func drawConfig() config {
	return config{Keys: 200 + rand.N(101), Periodic: rand.N(2) == 0, Prepare: rand.N(2) == 0, Latency: time.Millisecond << rand.N(5)}
}

// minRuns returns how often each kind of work must run in a seed.
func (c config) minRuns() map[string]int {
	return map[string]int{"large group": c.Keys, "changing group": 5, "singleton": 5, "schedule": 5, "lock": 5, "client group": 5, "client lock": 2}
}

// lease is a lease of an App or of a client.
type lease interface {
	Key() string
	Token() uint64
	Draining() <-chan struct{}
}

// work is one run, in a bubble. Unless it is brief, it lasts until it is asked to stop.
func (s *sim) work(ctx context.Context, kind, owner string, l lease, brief bool) error {
	s.runs.Add(kind, 1)
	defer s.history.start(owner, grant{l.Key(), l.Token()})()
	if !brief {
		select {
		case <-ctx.Done():
		case <-l.Draining():
		}
	}
	time.Sleep(rand.N(300 * time.Millisecond)) // well within the stop budget
	return nil
}

// pause sleeps for a random time, and reports whether ctx is still active.
func pause(ctx context.Context, most time.Duration) bool {
	return syncutil.Sleep(ctx, rand.N(most)) == nil
}
