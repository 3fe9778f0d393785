package coord

import (
	"context"
	"errors"

	"github.com/miwnode/miwnode/internal/shared/work"
)

var errRunEnded = errors.New("the run has ended: Around must call it before it returns")

// CallAround lets around call f under the lease of a run, with a context of its choice. The cancellation
// of ctx applies to that context too, and the result that around gets covers the goroutines of f. It is
// for miwnode.Config.Around, and not for applications.
func CallAround(ctx context.Context, l *Lease, around func(ctx context.Context, run func(context.Context) error) error, f Func) error {
	outer := l.goroutines.Load()
	return around(ctx, func(replacement context.Context) error {
		if !outer.enter() { // around may have left this call to another goroutine
			return errRunEnded
		}
		defer outer.leave()
		inner := within(context.WithValue(replacement, grantKey{}, l.grant), ctx)
		defer inner.end()
		if cause := context.Cause(ctx); cause != nil {
			inner.cancel(cause)
		}
		result := Call(inner, l, work.Call{}, f)
		// Otherwise work that returns early for the replacement would count as done.
		if onlyReplacementEnded := result.Stop == work.ByCancel && ctx.Err() == nil; onlyReplacementEnded && result.Err == nil {
			return result.Cause
		}
		return result.Err
	})
}
