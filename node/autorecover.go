package node

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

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
	wake       chan struct{}           // one slot
	returned   chan autorecover.Survey // a leader passes its attempt to run, because the attempt ends its term
	continuity autorecover.Continuity
	waited     atomic.Bool  // this leader has done the wait of awaitCurrent
	waiting    atomic.Value // a string; see Status.RecoveryWait

	reserve      atomic.Pointer[nodepb.Reserve] // nil once the node has caught up
	observed     *autorecover.Observations
	replacement  bool        // the node has started empty, or as a substitute
	otherTraffic atomic.Bool // ServingErr has been called
	inPlace      atomic.Bool // see apphook.Node.SetRestartsInPlace

	// promising is held while the node's promise changes, or is reported.
	promising     *semaphore.Weighted
	leaderSurveys atomic.Uint64 // see nodepb.SurveyReply

	mu       sync.Mutex
	lookup   joinLookup // the latest
	complete autorecover.Timer

	// Owned by run.
	conditions, initiatorGone, unreplaced autorecover.Timer
	leaderContact                         time.Time
}

func newAutoRecovery(n *Node) (r *autoRecovery, err error) {
	r = &autoRecovery{
		n: n, wake: make(chan struct{}, 1), returned: make(chan autorecover.Survey),
		promising: semaphore.NewWeighted(1), continuity: autorecover.Continuity{Dir: n.dataDir},
	}
	if r.observed, err = autorecover.OpenObservations(n.dataDir); err != nil {
		return nil, err
	}
	if err := r.saveSetting(); err != nil {
		return nil, err
	}
	r.replacement = n.ident.Previous.ClusterID == "" || r.observed.Get().Substitute
	reserve, err := recovery.ReadReserve(n.dataDir)
	r.reserve.Store(reserve)
	return r, err
}

// hasReserve reports whether the node has a former state that it would reinstate.
func (r *autoRecovery) hasReserve() bool { return r.n.cfg.AutoRecover > 0 && r.reserve.Load() != nil }

// run surveys the replicas while the node has no leader. A node that was restarted without the
// setting still settles its promise.
func (r *autoRecovery) run(ctx context.Context) error {
	for n := r.n; ctx.Err() == nil; {
		if !r.recoverable() && r.promise() == nil {
			select {
			case <-r.wake:
			case <-ctx.Done():
			}
			continue
		}
		r.saveContinuity(ctx)
		r.observeSettings(ctx)
		if changed, leader := n.raft.Changed(), n.raft.Leader(); leader != "" {
			r.observe(ctx, leader)
			r.follow(ctx, changed)
			continue
		}
		select {
		case <-time.After(surveyInterval*3/4 + rand.N(surveyInterval/2)):
		case <-r.wake:
		case <-ctx.Done():
		}
		standing := n.standing()
		if standing == lifecycle.Promised || n.cfg.AutoRecover > 0 && r.leaderless() && (standing == lifecycle.Member || n.members.sawCluster.Load() || r.hasReserve()) {
			r.round(ctx)
		}
	}
	return nil
}

// leaderless reports whether the node has known no leader since before the last survey.
func (r *autoRecovery) leaderless() bool {
	return r.n.raft.Leader() == "" && r.n.leaderlessFor() > 2*surveyInterval+discovery.Timeout
}

// follow waits for a while, or until the leader changes.
func (r *autoRecovery) follow(ctx context.Context, changed <-chan struct{}) {
	r.conditions, r.unreplaced = autorecover.Timer{}, autorecover.Timer{}
	began := r.n.clock.Wall()
	r.waiting.Store("")
	select {
	case s := <-r.returned:
		if err := r.initiate(ctx, s); err != nil && ctx.Err() == nil {
			r.n.log.Warn("automatic recovery was abandoned; the next leader tries again", "err", err)
		}
	case <-changed:
	case <-r.wake:
	case <-time.After(autorecover.RefreshInterval):
		if !r.continuity.Holds() && r.n.raft.Leader() != r.n.ident.ID {
			_, _ = r.survey(ctx, false) // so that a change of leader does not restart the wait of awaitCurrent
		}
	case <-ctx.Done():
	}
	if r.continuous() { // otherwise the leader has accepted no writes
		r.leaderContact = latest(began, r.n.clock.Wall().Add(-r.n.leaderlessFor()))
	}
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
	if !r.continuity.Holds() && r.leaveIfOverruled(s) {
		return
	}
	if s.BlocksRival() {
		r.n.leaveGeneration("", "its cluster was lost before the node received any state, and the other replicas have formed a new one")
		return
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

// signalDelay is how long before its graceful stop a replica may have left the join names. It covers
// the preStop hook of the shipped manifests.
const signalDelay = 5 * time.Second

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
		for wait := n.cfg.AutoRecover - signalDelay - 2*discovery.Timeout; syncutil.Sleep(ctx, wait) == nil; wait = surveyInterval {
			lookup, cancel := context.WithTimeout(ctx, discovery.Timeout)
			l := r.resolve(lookup, 0)
			if cancel(); !l.listed && ctx.Err() == nil && slices.Contains(n.raft.Voters(), n.ident.ID) {
				n.fail(fmt.Errorf("the graceful stop must end within --auto-recover (%v), because this voter may have been replaced: %w", n.cfg.AutoRecover, cmp.Or(l.Err, errNotListed)))
			}
		}
	}()
	return cancel
}
