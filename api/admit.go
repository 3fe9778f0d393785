package api

import (
	"context"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
)

// Limits on responses, by footprint. The budgets are those of one role on one listener.
const (
	// smallResponse is the largest response that needs no budget. The connection limit bounds
	// their number.
	smallResponse = 4 << 10
	// mediumResponse is the largest response in mediumBudget, which keeps the status and short
	// lists available while long lists fill largeBudget.
	mediumResponse  = 256 << 10
	mediumBudget    = 8 << 20
	largeBudget     = 32 << 20
	leaseListBudget = 16 << 20
	// batchBudget covers batches from their bodies to their responses.
	batchBudget = 16 << 20
	// errorBudget is shared by all roles, because an error that finds no room is only shortened.
	errorBudget = 4 << 20
	// pageBytes is the most in one page of a list, not counting its last entry.
	pageBytes = 24 << 20
)

// share holds the limits of one role, so that no role can use up those of another.
type share struct {
	bodies                    *semaphore.Weighted // bytes of bodyBudget
	medium, large, leaseLists *budget
	batches                   *budget
	// The size of a response is unknown until it is built, so only one of each kind is built at a
	// time. The kinds are separate because an assigner or a collector may be slow.
	listing, planning, gathering *semaphore.Weighted
}

func newShares() map[role]*share {
	shares := map[role]*share{}
	for _, r := range append([]role{roleNone}, tokenRoles...) {
		shares[r] = &share{
			bodies: semaphore.NewWeighted(bodyBudget), batches: newBudget(batchBudget),
			medium: newBudget(mediumBudget), large: newBudget(largeBudget), leaseLists: newBudget(leaseListBudget),
			listing: semaphore.NewWeighted(1), planning: semaphore.NewWeighted(1), gathering: semaphore.NewWeighted(1),
		}
	}
	return shares
}

// withEncoding adds the JSON that is in memory at one time to the footprint of a response.
func withEncoding(size int) int { return size + maxEscape*min(size, 2*pieceBytes) }

// admit builds the response of a route that changes nothing, and reserves its memory. If there is
// no room, it drops the response, waits and builds it again, so a waiting request holds no state.
func (c *call) admit(rt route) (any, int, error) {
	defer c.endTurn()
	for {
		resp, status, err := rt.handle(c)
		size := footprint(resp)
		if err != nil || size <= smallResponse {
			return resp, status, err
		}
		b := c.share.large
		if size <= mediumResponse {
			b = c.share.medium
		}
		if c.memory.try(b, withEncoding(size)) {
			return resp, status, nil
		}
		c.endTurn()
		ctx, cancel := c.queueContext()
		ok := c.memory.wait(ctx, b, withEncoding(size+size/8)) // the state may grow meanwhile
		cancel()
		if !ok {
			return nil, 0, c.overloaded("the responses that clients with the role %s have not read yet fill their budget of %d MiB: "+
				"retry later, ask for fewer entries with limit, or use another node", c.role, b.size>>20)
		}
	}
}

// takeTurn waits until the request may build a response of the given kind. The turn lasts until
// the response is admitted or dropped.
func (c *call) takeTurn(kind *semaphore.Weighted) error {
	ctx, cancel := c.queueContext()
	defer cancel()
	if kind.Acquire(ctx, 1) != nil {
		return c.overloaded("too many requests with the role %s are waiting for their responses to be built: retry later, or use another node", c.role)
	}
	c.turn = kind
	return nil
}

// tryTurn is like takeTurn, but does not wait.
func (c *call) tryTurn(kind *semaphore.Weighted) bool {
	if kind.TryAcquire(1) {
		c.turn = kind
	}
	return c.turn != nil
}

func (c *call) endTurn() {
	if c.turn != nil {
		c.turn.Release(1)
		c.turn = nil
	}
}

// queueContext bounds a wait for a share, even on a route that has no deadline.
func (c *call) queueContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.context(), c.timeoutOr(defaultTimeout))
}

// overloaded returns the error of a wait that has failed, unless the request was cancelled.
func (c *call) overloaded(format string, args ...any) error {
	if err := c.r.Context().Err(); err != nil {
		return err
	}
	return fsm.Errorf(fsm.CodeOverloaded, format, args...)
}

// pageSize is the footprint of the entries in a page.
type pageSize int

func (s pageSize) full() bool { return s > pageBytes }

// appendEntry appends entry to page, and adds it to size.
func appendEntry[T any](page []T, entry T, size *pageSize) []T {
	page = append(page, entry)
	*size += pageSize(footprint(&page[len(page)-1]))
	return page
}
