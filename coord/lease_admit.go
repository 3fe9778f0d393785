package coord

import (
	"context"
	"errors"
)

// errGrantEnding means that a grant has ended, or may be released at any moment.
var errGrantEnding = errors.New("the grant is ending")

// admit decides whether work may start under the grant. All work starts through it; see "Starting
// work and giving up a grant" in DESIGN.md. slot limits the wait for other local runs of the key, and
// ctx the wait for session validity. If run is not 0, the caller must pass it to Cluster.Returned,
// even after an error.
//
// Begin must come first. From then on the node gives up neither the grant nor its session, and the
// checks that follow show whether that has already happened.
func (g *grant) admit(slot, ctx context.Context) (run uint64, err error) {
	c := g.session.monitor.c
	if run, err = c.Begin(slot, g.key, g.token); err != nil {
		return 0, contextError(slot, err)
	}
	if err := g.session.ensureValid(ctx); err != nil {
		return run, contextError(ctx, err)
	}
	// A Coordinator may have declined a workload that is moving.
	if st, l := g.status(c.View()); st == revoked || st == gone || st == moving && l.Group != "" {
		return run, errGrantEnding
	}
	return run, nil
}
