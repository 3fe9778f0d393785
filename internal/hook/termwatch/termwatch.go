// Package termwatch tells work that has ended whether a service manager may have ended it, by
// sending SIGTERM or SIGINT to all processes of the node.
//
// A command that gets such a signal may well exit with 0, long before the application starts to
// drain. The node must not handle the application's signals, so its guard observes them instead:
// a signal that is meant for the node alone does not reach the guard.
package termwatch

import (
	"context"
	"errors"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Spread is how long a service manager may take to signal all processes of a node.
const Spread = 200 * time.Millisecond

// ErrSignalled marks work whose result does not count.
var ErrSignalled = errors.New("all processes of the node got a termination signal")

// Source is implemented by *node.Node.
type Source interface {
	// Terminations returns the number of signals that the guard has reported, or false without a guard.
	Terminations() (count uint64, guarded bool)
}

// Watch covers one run. The zero Watch sees no signals.
type Watch struct {
	source Source
	before uint64
}

// Begin returns the Watch of a run that is about to start. The source may be nil.
func Begin(source Source) Watch {
	if source != nil {
		if count, guarded := source.Terminations(); guarded {
			return Watch{source, count}
		}
	}
	return Watch{}
}

// Seen reports whether a signal has arrived since Begin.
func (w Watch) Seen() bool {
	if w.source == nil {
		return false
	}
	count, _ := w.source.Terminations()
	return count != w.before
}

// Await is like Seen, but waits up to Spread for a signal, because the run may have got its own
// first. It calls heartbeat meanwhile, so that the wait is not a stall.
func (w Watch) Await(ctx context.Context, heartbeat func()) bool {
	// With one timer, a pause of this process could use up the wait before the guard's report is read.
	const steps = 10
	for range steps {
		if w.source == nil || w.Seen() || syncutil.Sleep(ctx, Spread/steps) != nil {
			break
		}
		heartbeat()
	}
	return w.Seen()
}
