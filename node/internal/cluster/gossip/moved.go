package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
)

// Memberlist accepts a new address for a member only after it has declared the member dead, and
// that message can still arrive after the new address. So a member that has moved counts as dead
// only if it does not respond at its new address either.
const (
	moveMemory   = 30 * time.Second // memberlist gossips about a dead node for this long
	confirmTries = 3
)

// hasMoved reports whether the news of a member's death or departure may concern its former
// address or an earlier start.
func (g *Gossip) hasMoved(id string, m Member) bool {
	known, ok := g.cfg.Book.Lookup(id)
	moved := known.Boot == m.Meta.Boot && known.Addr != m.Meta.Addr || time.Since(m.movedAt) < moveMemory
	earlierStart, formerAddr := known.Boot > m.Meta.Boot, moved && !m.Meta.Leaving
	return ok && (earlierStart || formerAddr)
}

// ConfirmDeaths decides about the members that are in doubt, until ctx is done. lookup resolves
// advertised names.
func (g *Gossip) ConfirmDeaths(ctx context.Context, lookup func(context.Context, ...string) []string) {
	for ctx.Err() == nil {
		changed := g.Changes.Wait()
		var wg sync.WaitGroup
		doubts := 0
		for id, m := range g.Members() {
			if !m.doubt.IsZero() {
				doubts++
				wg.Go(func() { g.confirmDeath(ctx, id, m.doubt, lookup) })
			}
		}
		wg.Wait()
		var again <-chan time.Time
		if doubts > 0 {
			again = time.After(time.Duration(doubts) * time.Second)
		}
		select {
		case <-again:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// confirmDeath exchanges state with the member at its latest address. A live member learns of its
// supposed death in one exchange and refutes it in the next, which ends the doubt. In a slow
// cluster, a member that responds stays in doubt, because it would soon be declared dead again.
func (g *Gossip) confirmDeath(ctx context.Context, id string, doubt time.Time, lookup func(context.Context, ...string) []string) {
	if g.cfg.Latency.Slow() && !g.hasMoved(id, g.Members()[id]) && g.cfg.Responds(ctx, id) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, gossipTCPTimeout)
	defer cancel()
	for try := 0; try < confirmTries && g.Members()[id].doubt.Equal(doubt); try++ {
		known, _ := g.cfg.Book.Lookup(id)
		if !g.join(lookup(ctx, known.Addr)...) || syncutil.Sleep(ctx, gossipProbeTimeout) != nil {
			break
		}
	}
	g.mu.Lock()
	if m := g.seen[id]; m.doubt.Equal(doubt) {
		m.State, m.doubt = "dead", time.Time{}
		g.seen[id] = m
	}
	g.mu.Unlock()
	g.Changes.Send()
}
