package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// useReserve restarts the node if a recovery needs a state that is kept in reserve.
func (r *autoRecovery) useReserve(s autorecover.Survey) {
	switch n := r.n; s.ReserveStep() {
	case autorecover.NoStep:
	case autorecover.Vacate:
		n.leaveGeneration("", "its generation was lost before the node caught up, and a newer state is in reserve")
	case autorecover.Reinstate:
		err := r.continuity.Clear()
		if err == nil {
			err = r.markSubstitute()
		}
		if err == nil {
			err = recovery.MarkReinstate(n.dataDir)
		}
		_ = n.restart(err, "the generation that replaced its own is lost, so it continues with its former state")
	}
}

// caughtUp is called each time that the replica has caught up with a serving leader.
func (r *autoRecovery) caughtUp() {
	r.continuity.Set()
	syncutil.Notify(r.wake) // for observe, before a deploy removes the old replicas
	if reserve := r.reserve.Swap(nil); reserve != nil {
		if err := recovery.EndReserve(r.n.dataDir, reserve, r.n.ident.ClusterID()); err != nil {
			r.n.log.Warn("cannot set aside the former state; the next start tries again", "err", err)
		}
	}
}

// substitute restarts the node if it is due to take the place of a replacement. It returns an addition
// to Status.RecoveryWait.
func (r *autoRecovery) substitute(s autorecover.Survey) string {
	node := s.Substitute()
	left := autorecover.ReplacementWait - r.unreplaced.Observe(node != nil, s.Fingerprint(), time.Now())
	if node == nil {
		return ""
	}
	if left <= 0 && node.NodeId == r.n.ident.ID {
		_ = r.n.restart(r.markSubstitute(), "the lost voters were not replaced, and automatic recovery needs a replica that has just started; the node keeps its state")
	}
	return fmt.Sprintf(", or node %s restarts as a substitute in about %v", node.NodeId, max(left.Round(time.Second), time.Second))
}

func (r *autoRecovery) markSubstitute() error {
	return r.observed.Update(func(o *autorecover.Observed) { o.Substitute = true })
}

// observe records which voters the join names list. It looks up nothing once it has seen them all.
func (r *autoRecovery) observe(ctx context.Context, leader string) {
	n, old := r.n, r.observed.Get().ListedVoters
	lookup := sync.OnceValue(func() joinLookup { return r.resolve(ctx, 0) }) // an earlier one may predate a voter
	var listed []string
	for _, id := range distinct(append(n.raft.Voters(), leader)) { // a new member has no configuration yet
		addr, err := n.book.Resolve(id)
		if id != n.ident.ID && (slices.Contains(old, id) || err == nil && r.lists(ctx, lookup().Answer, addr)) {
			listed = append(listed, id)
		}
	}
	served := n.life.Served() && n.stopErr() == nil
	_ = r.observed.Update(func(o *autorecover.Observed) { // the next call tries again
		o.ListedVoters, o.Substitute = listed, o.Substitute && !served
	})
}
