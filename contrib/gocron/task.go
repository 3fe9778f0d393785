package miwgocron

import (
	"context"

	"github.com/miwnode/miwnode/coord"
)

// runUnder calls job with a context that ends with gocron's context or with the lease's.
func runUnder(ctx context.Context, lease *coord.Lease, job coord.Func) error {
	if !lease.Valid() {
		return coord.ErrLost
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(lease.Context(), func() { cancel(context.Cause(lease.Context())) })
	defer stop()
	return job(ctx, lease)
}
