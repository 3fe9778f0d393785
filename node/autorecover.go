package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/autorecover"
	"github.com/miwnode/miwnode/node/internal/discovery"
	"github.com/miwnode/miwnode/node/internal/lifecycle"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/nodepb"
)

// surveyInterval is the mean pause between two surveys.
const surveyInterval = 2 * time.Second

// autoRecovery begins a new generation after the quorum is lost; see Config.AutoRecover. Package
// autorecover decides.
type autoRecovery struct {
	n          *Node
	wake       chan struct{} // one slot
	continuity autorecover.Continuity
	waited     atomic.Bool  // this leader has done the wait of awaitCurrent
	waiting    atomic.Value // a string; see Status.RecoveryWait

	reserve      atomic.Pointer[nodepb.Reserve] // nil once the node has caught up
	listing      atomic.Pointer[autorecover.Listing]
	replacement  bool        // the node has started empty, or as a substitute
	otherTraffic atomic.Bool // ServingErr has been called

	// promising is held while the node's promise changes, or is reported.
	promising     *semaphore.Weighted
	leaderSurveys atomic.Uint64 // see nodepb.SurveyReply

	mu         sync.Mutex
	lookup     joinLookup // the latest
	sameAnswer autorecover.Timer

	// Owned by run.
	conditions, initiatorGone, unreplaced autorecover.Timer
	leaderContact                         time.Time
}

func newAutoRecovery(n *Node) (*autoRecovery, error) {
	r := &autoRecovery{n: n, wake: make(chan struct{}, 1), promising: semaphore.NewWeighted(1), continuity: autorecover.Continuity{Dir: n.dataDir}}
	r.listing.Store(autorecover.LoadListing(n.dataDir))
	r.replacement = n.ident.Previous.ClusterID == "" || r.listing.Load().Substitute
	reserve, err := recovery.ReadReserve(n.dataDir)
	r.reserve.Store(reserve)
	return r, err
}

// hasReserve reports whether the node has a former state that it would reinstate.
func (r *autoRecovery) hasReserve() bool { return r.n.cfg.AutoRecover > 0 && r.reserve.Load() != nil }

// run surveys the replicas while the node has no leader. A node that was restarted without the
// setting still settles its promise.
func (r *autoRecovery) run(ctx context.Context) error {
	for n := r.n; ctx.Err() == nil && (n.cfg.AutoRecover > 0 || r.promise() != nil); {
		r.continuity.Refresh(n.clock.Wall())
		if changed, leader := n.raft.Changed(), n.raft.Leader(); leader != "" {
			r.updateListing(ctx, leader)
			r.follow(ctx, changed)
			continue
		}
		select {
		case <-time.After(surveyInterval*3/4 + rand.N(surveyInterval/2)):
		case <-r.wake:
		case <-ctx.Done():
		}
		standing := n.standing()
		if standing == lifecycle.Promised || r.leaderless() && (standing == lifecycle.Member || n.members.sawCluster.Load() || r.hasReserve()) {
			r.round(ctx)
		}
	}
	<-ctx.Done()
	return nil
}

// leaderless reports whether the node has known no leader since before the last survey.
func (r *autoRecovery) leaderless() bool {
	return r.n.raft.Leader() == "" && r.n.leaderlessFor() > 2*surveyInterval+discovery.Timeout
}

// follow waits for a while, or until the leader changes.
func (r *autoRecovery) follow(ctx context.Context, changed <-chan struct{}) {
	r.conditions, r.unreplaced, r.leaderContact = autorecover.Timer{}, autorecover.Timer{}, r.n.clock.Wall()
	r.waiting.Store("")
	select {
	case <-changed:
	case <-time.After(autorecover.RefreshInterval):
	case <-ctx.Done():
	}
	r.leaderContact = latest(r.leaderContact, r.n.clock.Wall().Add(-r.n.leaderlessFor()))
}

// round makes one survey, and acts on it.
func (r *autoRecovery) round(ctx context.Context) {
	promise := r.promise()
	s, err := r.survey(ctx, false)
	if err != nil {
		r.conditions = autorecover.Timer{}
		return
	}
	if promise != nil {
		r.settle(ctx, s, promise.Attempt)
	}
	r.useReserve(s)
	substitute := r.substitute(s)
	err = s.Obstacle()
	left := s.Wait() - r.conditions.Observe(err == nil, s.Fingerprint(), time.Now())
	switch open := s.CheckPromises(""); {
	case s.Self.ClusterId != r.n.ident.ClusterID(), // the survey is out of date
		s.Self.ClusterId == "" && len(s.Survivors()) == 0 && !r.hasReserve(): // the node waits for a bootstrap
		r.waiting.Store("")
	case err != nil:
		r.waiting.Store("automatic recovery is blocked: " + err.Error() + substitute)
	case left > 0:
		r.waiting.Store(fmt.Sprintf("automatic recovery begins in about %v if nothing changes", max(left.Round(time.Second), time.Second)))
	case open != nil:
		r.waiting.Store("automatic recovery is due, but " + open.Error())
	case s.Survivors()[0].NodeId != r.n.ident.ID:
		r.waiting.Store(fmt.Sprintf("automatic recovery is due on node %s, which has the best log", s.Survivors()[0].NodeId))
	default:
		if err := r.initiate(ctx, s); err != nil && ctx.Err() == nil {
			r.n.log.Warn("automatic recovery was abandoned; its wait begins again", "err", err)
		}
		r.conditions = autorecover.Timer{}
		r.waiting.Store("")
	}
}

// waitReason returns Status.RecoveryWait.
func (r *autoRecovery) waitReason() string {
	why, _ := r.waiting.Load().(string)
	switch {
	case r.n.raft.Leader() != "":
		return ""
	case why == "" && r.n.cfg.AutoRecover > 0 && r.n.ident.ClusterID() != "":
		return "automatic recovery checks its conditions if no leader is elected"
	}
	return why
}

// limitUnlistedStop fails a voter that has been stopping for almost Config.AutoRecover, unless the join
// names still list it. A graceful stop can take much longer than the drain, and a lease that is renewed
// after that time could outlast the wait of a new generation.
func (r *autoRecovery) limitUnlistedStop(ctx context.Context) (end func()) {
	n := r.n
	if n.cfg.AutoRecover == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for wait := n.cfg.AutoRecover - 2*discovery.Timeout; syncutil.Sleep(ctx, wait) == nil; wait = surveyInterval {
			lookup, cancel := context.WithTimeout(ctx, discovery.Timeout)
			listed := r.resolve(lookup, 0).listed
			if cancel(); !listed && ctx.Err() == nil && slices.Contains(n.raft.Voters(), n.ident.ID) {
				n.fail(fmt.Errorf("the graceful stop must end within --auto-recover (%v), because the join names no longer list this voter", n.cfg.AutoRecover))
			}
		}
	}()
	return cancel
}

// awaitCurrent delays a new leader that may have missed a recovery, because stopped voters can
// return with their data and form a quorum beside the new generation.
func (r *autoRecovery) awaitCurrent(ctx context.Context) error {
	n := r.n
	defer n.holdForGeneration("")
	defer r.waited.Store(false)
	for began, pause := time.Now(), rivalRetry; n.cfg.AutoRecover > 0 && !r.continuity.Holds(); {
		err := r.checkCurrent(ctx)
		if err == nil {
			n.rivals.requireCheck() // the last one may not have reached every listed node
			r.continuity.Set()
			break
		}
		if time.Since(began) > noQuorumTimeouts*n.raftTimeout() { // replicas do not all start at once
			n.holdForGeneration("the cluster may have been recovered without it: " + err.Error())
			pause = surveyInterval
		}
		if err := syncutil.Sleep(ctx, pause); err != nil {
			return err
		}
	}
	return nil
}

// returning reports whether awaitCurrent may keep the node's generation from serving for some time. A
// provisional generation does not give way yet, because its nodes would be without any state meanwhile.
func (r *autoRecovery) returning() bool {
	return r.n.cfg.AutoRecover > 0 && !r.continuity.Holds() && !r.waited.Load()
}

// checkCurrent makes one survey for awaitCurrent, and returns nil if the leader may serve.
func (r *autoRecovery) checkCurrent(ctx context.Context) error {
	s, err := r.survey(ctx, true)
	if err != nil {
		return err
	}
	if other := s.Overruling(); other != nil {
		r.n.leaveGeneration(fmt.Sprintf("node %s at %s belongs to a generation that has replaced this one", other.NodeId, other.Addr))
		return r.n.stopErr()
	}
	var members []string
	for _, server := range r.n.raft.Servers() {
		members = append(members, string(server.ID))
	}
	evidence, err := s.CheckCurrent(members)
	left, recent := s.Wait()-r.lastLookup().stableFor, r.continuity.Recent(r.n.clock.Wall())
	r.waited.Store(s.CheckComplete() == nil && (left <= 0 || recent))
	switch {
	case err != nil, evidence == autorecover.Vouched, recent:
		return err
	case evidence == autorecover.AllMembers: // other replicas may have bootstrapped meanwhile
		return r.fence(ctx, r.n.cfg.BootstrapGrantDelay)
	case left > 0:
		return fmt.Errorf("it waits another %v, in case replicas that the join names no longer list are still draining", left.Round(time.Second))
	}
	return r.fence(ctx, MaxSessionTTL)
}

// fence revokes all leases, raises the tokens and bars grants, because another cluster or generation
// may have run and left holders behind.
func (r *autoRecovery) fence(ctx context.Context, bar time.Duration) error {
	n, view := r.n, r.n.View()
	var ops []fsm.Op
	if bar > view.Cluster().GrantBar {
		ops = append(ops, &fsm.BarGrants{BarMs: max(2, bar.Milliseconds()), Reason: "the cluster was down"})
	}
	ops = append(ops, &fsm.RaiseTokens{TokenFloor: max(view.LastToken(), recovery.TokenFloor(n.clock.Wall()))})
	if slices.ContainsFunc(ops, func(op fsm.Op) bool { return fsm.Needs(op) > view.Cluster().Version }) {
		return syncutil.Sleep(ctx, bar) // an older member could not apply them
	}
	return n.record(ctx, ops...)
}
