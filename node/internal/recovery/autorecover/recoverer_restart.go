package autorecover

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
)

// useReserve restarts the node if a recovery needs a state that is kept in reserve.
func (r *Recoverer) useReserve(s Survey) {
	switch s.ReserveStep() {
	case NoStep:
	case Vacate:
		r.generation.LeaveGeneration("", "its generation was lost before the node caught up, and a newer state is in reserve")
	case Reinstate:
		err := r.continuity.Clear()
		if err == nil {
			err = r.markSubstitute()
		}
		if err == nil {
			err = recovery.MarkReinstate(r.DataDir)
		}
		_ = r.generation.Restart(err, "the generation that replaced its own is lost, so it continues with its former state")
	}
}

// CaughtUp is called each time that the replica has caught up with a serving leader.
func (r *Recoverer) CaughtUp() {
	r.continuity.Set()
	syncutil.Notify(r.wake) // for observe, before a deploy removes the old replicas
	if reserve := r.reserve.Swap(nil); reserve != nil {
		if err := recovery.EndReserve(r.DataDir, reserve, r.Ident.ClusterID()); err != nil {
			r.Log.Warn("cannot set aside the former state; the next start tries again", "err", err)
		}
	}
}

// substitute restarts the node if it is due to take the place of a replacement. It returns an addition
// to WaitReason.
func (r *Recoverer) substitute(s Survey) string {
	node := s.Substitute()
	left := ReplacementWait - r.unreplaced.Observe(node != nil, s.Fingerprint(), time.Now())
	if node == nil {
		return ""
	}
	if left <= 0 && node.NodeId == r.Ident.ID {
		_ = r.generation.Restart(r.markSubstitute(), "the lost voters were not replaced, and automatic recovery needs a replica that has just started; the node keeps its state")
	}
	return fmt.Sprintf(", or node %s restarts as a substitute in about %v", node.NodeId, max(left.Round(time.Second), time.Second))
}

func (r *Recoverer) markSubstitute() error {
	return r.observed.Update(func(o *Observed) { o.Substitute = true })
}

// observe records which voters the join names list. It looks up nothing once it has seen them all.
func (r *Recoverer) observe(ctx context.Context, leader string) {
	old := r.observed.Get().ListedVoters
	lookup := sync.OnceValue(func() joinLookup { return r.resolve(ctx, 0) }) // an earlier one may predate a voter
	var listed []string
	for _, id := range core.Distinct(append(r.Raft.Voters(), leader)) { // a new member has no configuration yet
		addr, err := r.Book.Resolve(id)
		inAnswer := func() bool { return err == nil && r.lists(ctx, lookup().Answer, addr) }
		if id != r.Ident.ID && (slices.Contains(old, id) || inAnswer()) {
			listed = append(listed, id)
		}
	}
	served := r.Life.Served() && r.StopErr() == nil
	_ = r.observed.Update(func(o *Observed) { // the next call tries again
		o.ListedVoters, o.Substitute = listed, o.Substitute && !served
	})
}
