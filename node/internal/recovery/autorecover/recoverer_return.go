package autorecover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/base/protocol"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
)

// continuous reports whether a leader has served the node since its start and its last promise.
func (r *Recoverer) continuous() bool { return r.continuity.Holds() && r.Life.Served() }

// saveContinuity lets a voter skip the wait of AwaitCurrent if it restarts soon. Once it is unlisted, the
// wait for a recovery may have begun.
func (r *Recoverer) saveContinuity(ctx context.Context) {
	if !r.continuity.Holds() || syncutil.IsClosed(r.Closing()) || protocol.IsLearner(r.Raft.Servers(), r.Ident.ID) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, discovery.Timeout)
	defer cancel()
	if l := r.resolve(ctx, surveyInterval); l.listed {
		r.continuity.Refresh(r.Clock.Wall().Add(-time.Since(l.at)))
	}
}

// leaveIfOverruled stops a node that is not continuous if the survey shows that its generation has been replaced.
func (r *Recoverer) leaveIfOverruled(s Survey) bool {
	other := s.Overruling()
	if other == nil || !r.generation.Disposable() || r.generation.Promise() != nil || r.Ident.ClusterID() != s.Self.ClusterId { // it may be entering that generation
		return false
	}
	r.generation.LeaveGeneration(other.ClusterId, fmt.Sprintf("node %s at %s belongs to a generation that has replaced this one", other.NodeId, other.Addr))
	return true
}

// AwaitCurrent delays a new leader that may have missed a recovery, because stopped voters can
// return with their data and form a quorum beside the new generation.
func (r *Recoverer) AwaitCurrent(ctx context.Context) error {
	defer r.generation.ReportNotServing("")
	defer r.waited.Store(false)
	for began, pause := time.Now(), generation.RetryInterval; r.Recoverable() && !r.continuity.Holds(); {
		start := time.Now()
		err := r.checkCurrent(ctx)
		if err == nil {
			r.rivals.RequireCheck() // the last one may not have reached every listed node
			r.continuity.Set()
			break
		}
		if r.Cfg.AutoRecover == 0 {
			err = fmt.Errorf("%w; restore --auto-recover and its --join until the replicas are ready, or use miwnode recover", err)
		}
		if time.Since(began) > generation.NoQuorumTimeouts*r.RaftTimeout() { // replicas do not all start at once
			r.generation.ReportNotServing("the cluster may have been recovered without it: " + err.Error())
			pause = surveyInterval
		}
		if err := syncutil.Sleep(ctx, max(generation.RetryInterval, pause-time.Since(start))); err != nil { // silent addresses make a survey slow
			return err
		}
	}
	return nil
}

// Returning reports whether AwaitCurrent may keep the node's generation from serving for some time. A
// provisional generation does not give way yet, because no generation would serve meanwhile.
func (r *Recoverer) Returning() bool {
	return r.Recoverable() && !r.continuity.Holds() && !r.waited.Load()
}

// checkCurrent makes one survey for AwaitCurrent, and returns nil if the leader may serve.
func (r *Recoverer) checkCurrent(ctx context.Context) error {
	s, err := r.survey(ctx, true)
	if err != nil {
		return err
	}
	if r.leaveIfOverruled(s) {
		return r.StopErr()
	}
	members := r.members()
	evidence, err := s.CheckCurrent(members, r.View())
	s.Returning = true
	left, lacking := s.Wait()-s.CompleteFor, s.CheckSetting()
	r.waited.Store(s.CheckComplete() == nil && left <= 0 && lacking == nil)
	switch recent := r.continuity.Recent(s, r.Clock.Wall()); {
	case recent && len(r.Cfg.Join) == 0: // Join was removed together with AutoRecover, so no name lists the node
		return nil
	case err != nil, evidence == Vouched, recent:
		return err
	case evidence == AllMembers && HasAllMembers(r.View(), members):
		return r.fence(ctx, s)
	case r.Cfg.AutoRecover == 0:
		return errors.New("it was down while the cluster had automatic recovery")
	case lacking != nil:
		return fmt.Errorf("%w, or delete it", lacking) // this leader has all committed writes
	case left > 0:
		return fmt.Errorf("it waits another %v, in case replicas that the join names no longer list are still draining", left.Round(time.Second))
	}
	// If the cluster kept its ID, any returning node of a generation that it has missed would replace it.
	if err := s.Obstacle(); err != nil {
		return err
	}
	r.rivals.RequireCheck()
	select {
	case r.returned <- s:
	case <-time.After(surveyInterval):
	case <-ctx.Done():
	}
	return errors.New("it begins a new generation")
}

// fence revokes all leases, raises the tokens and bars grants, because other replicas may have
// bootstrapped a cluster and left holders behind.
func (r *Recoverer) fence(ctx context.Context, s Survey) error {
	view, bar := r.View(), r.Cfg.BootstrapGrantDelay
	var ops []fsm.Op
	if bar > view.Cluster().GrantBar {
		ops = append(ops, &fsm.BarGrants{BarMs: max(2, bar.Milliseconds()), Reason: "the cluster was down"})
	}
	ops = append(ops, &fsm.RaiseTokens{TokenFloor: max(view.LastToken(), s.SeenFloor(), recovery.TokenFloor(r.Clock.Wall()))})
	if slices.ContainsFunc(ops, func(op fsm.Op) bool { return fsm.Needs(op) > view.Cluster().Version }) {
		return syncutil.Sleep(ctx, bar) // an older member could not apply them
	}
	return r.Record(ctx, ops...)
}
