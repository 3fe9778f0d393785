package miwnode

import (
	"context"
	"fmt"

	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/hook/apphook"
)

var (
	// ErrHeld matches the error of [App.Acquire] with [Try] if the key admits no further holder.
	ErrHeld = fsm.ErrLeaseHeld
	// ErrLost matches the cause with which work is cancelled when its lease has expired, and the
	// error of a checkpoint under such a lease.
	ErrLost = coord.ErrLost
)

// AcquireOption configures [App.Acquire]. Package coord has further options.
type AcquireOption = coord.AcquireOption

// Limit admits up to n holders of the key at once, from 1 to 1000. Each has its own token and its
// own slot, which the lease's Slot method returns. The key of its lease is KEY#SLOT.
//
// If callers disagree about n, the lowest applies while its caller holds a slot or is first in the
// queue. An Acquire without a limit counts as Limit(1).
func Limit(n int) AcquireOption { return coord.Limit(n) }

// Try makes [App.Acquire] fail with [ErrHeld] instead of waiting.
func Try() AcquireOption { return coord.Try() }

// Acquire waits for a lease on key until ctx is done. The callers of all replicas are served first
// come, first served. Use the lease's Context for the work, and call its Release afterwards.
//
// Acquire needs a running App, and fails if Run is not called within three seconds. Declare work
// that must precede everything else with [App.Once] instead.
func (a *App) Acquire(ctx context.Context, key string, options ...AcquireOption) (*Lease, error) {
	if err := apphook.AwaitRun(ctx, a.listening); err != nil {
		return nil, fmt.Errorf("acquire %q: %w", key, err)
	}
	return coord.Acquire(a.router.NewContext(ctx), a.svc.Cluster, key, append([]AcquireOption{coord.WithLogger(a.cfg.Logger)}, options...)...)
}
