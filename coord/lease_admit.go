package coord

import (
	"context"
	"errors"

	"github.com/miwnode/miwnode/internal/lease"
)

// errGrantEnding means that a grant has ended, or may be released at any moment.
var errGrantEnding = errors.New("the grant is ending")

// admit decides whether work may start under the grant. All work starts through it; see "Starting
// work and giving up a grant" in DESIGN.md. slot limits the wait for other local runs of the key, and
// ctx the wait for session validity. If run is not nil, the caller must call its Returned, even after
// an error.
//
// Begin must come first. From then on the node gives up neither the grant nor its session, and the
// checks that follow show whether that has already happened.
func (g *grant) admit(slot, ctx context.Context) (run *lease.Run, err error) {
	if run, err = g.session.Begin(slot, g.key, g.token); err != nil {
		return nil, contextError(slot, err)
	}
	if err := g.session.AwaitValid(ctx); err != nil {
		return run, contextError(ctx, err)
	}
	// A Coordinator may have declined a workload that is moving.
	if st, l := g.status(g.c.View()); st == revoked || st == gone || st == moving && l.Group != "" {
		return run, errGrantEnding
	}
	return run, nil
}
