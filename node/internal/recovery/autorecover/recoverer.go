package autorecover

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
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/node/internal/base/lifecycle"
	"github.com/miwnode/miwnode/node/internal/cluster/advertise"
	"github.com/miwnode/miwnode/node/internal/cluster/discovery"
	"github.com/miwnode/miwnode/node/internal/core"
	"github.com/miwnode/miwnode/node/internal/recovery"
	"github.com/miwnode/miwnode/node/internal/recovery/generation"
	"github.com/miwnode/miwnode/node/internal/recovery/rivals"
)

// Recoverer takes part in automatic recoveries, and delays a leader that may have missed one. It is
// safe for concurrent use.
type Recoverer struct {
	*core.Core
	discovery  *discovery.Members
	advertise  *advertise.Watcher
	generation *generation.Tracker
	rivals     *rivals.Monitor
	callbacks  Callbacks

	wake          chan struct{} // one slot
	returned      chan Survey   // a leader passes its attempt to Run, because the attempt ends its term
	continuity    Continuity
	waited        atomic.Bool                    // this leader has done the wait of beginGeneration
	waiting       atomic.Value                   // a string; see WaitReason
	reserve       atomic.Pointer[nodepb.Reserve] // nil once the node has caught up
	observed      *Observations
	replacement   bool // the node has started empty, or as a substitute
	otherTraffic  atomic.Bool
	inPlace       atomic.Bool
	leaderSurveys atomic.Uint64 // see nodepb.SurveyReply

	// promising is held while the node's promise changes, or is reported.
	promising *semaphore.Weighted

	mu       sync.Mutex
	lookup   joinLookup // the latest
	complete Timer

	loneWait Timer // owned by the caller of CheckLoneWait

	// Owned by Run.
	conditions, initiatorGone, unreplaced Timer
	leaderContact                         time.Time
}

// Callbacks are the calls from a Recoverer to the node.
type Callbacks struct {
	// ServingErr returns nil if the replica may receive traffic that needs no lease.
	ServingErr func() error
}

// surveyInterval is the mean time between the starts of two surveys.
const surveyInterval = 2 * time.Second

// Open reads what earlier starts have observed. The caller calls Resume, and then runs Run, and
// ExtendGrantDelay during each term of leadership.
func Open(c *core.Core, members *discovery.Members, address *advertise.Watcher, tracker *generation.Tracker, others *rivals.Monitor, callbacks Callbacks) (_ *Recoverer, err error) {
	r := &Recoverer{
		Core: c, discovery: members, advertise: address, generation: tracker, rivals: others, callbacks: callbacks,
		wake: make(chan struct{}, 1), returned: make(chan Survey), promising: semaphore.NewWeighted(1), continuity: Continuity{Dir: c.DataDir},
	}
	if r.observed, err = OpenObservations(r.DataDir); err != nil {
		return nil, err
	}
	if err := r.saveSetting(); err != nil {
		return nil, err
	}
	r.replacement = r.Ident.Previous.ClusterID == "" || r.observed.Get().Substitute
	reserve, err := recovery.ReadReserve(r.DataDir)
	if err != nil {
		return nil, err
	}
	r.reserve.Store(reserve)
	return r, nil
}

// NoteOtherTraffic records that the replica also serves traffic that needs no lease.
func (r *Recoverer) NoteOtherTraffic() { r.otherTraffic.Store(true) }

// SetRestartsInPlace records that the process starts a new node after generation.ErrRejoin.
func (r *Recoverer) SetRestartsInPlace() { r.inPlace.Store(true) }

// Wake starts the next survey early.
func (r *Recoverer) Wake() { syncutil.Notify(r.wake) }

// RecordFloor stores the token floors of this generation and of winner. A restart may have raised the former.
func (r *Recoverer) RecordFloor(winner string) error {
	return r.observed.Update(func(o *Observed) {
		o.SeenFloor = max(o.SeenFloor, recovery.Floor(winner), recovery.Floor(r.Ident.ClusterID()), r.View().LastToken())
	})
}

// HasReserve reports whether the node has a former state that it would reinstate.
func (r *Recoverer) HasReserve() bool { return r.Cfg.AutoRecover > 0 && r.reserve.Load() != nil }

// Run surveys the replicas while the node has no leader. A node that was restarted without the
// setting still settles its promise.
func (r *Recoverer) Run(ctx context.Context) error {
	var took time.Duration // the last round, which dead addresses make slow
	for ctx.Err() == nil {
		if !r.Recoverable() && r.generation.Promise() == nil {
			select {
			case <-r.wake:
			case <-ctx.Done():
			}
			continue
		}
		r.saveContinuity(ctx)
		r.observeSettings(ctx)
		if changed, leader := r.Raft.Changed(), r.Raft.Leader(); leader != "" {
			r.observe(ctx, leader)
			r.follow(ctx, changed)
			continue
		}
		select {
		case <-time.After(max(generation.RetryInterval, surveyInterval*3/4+rand.N(surveyInterval/2)-took)):
		case <-r.wake:
		case <-ctx.Done():
		}
		standing, began := r.generation.Standing(), time.Now()
		if r.needsRound(standing) {
			r.round(ctx)
		}
		took = time.Since(began)
	}
	return nil
}

// needsRound reports whether the node has a promise to settle, or lacks a leader and knows of a cluster
// that may need a recovery.
func (r *Recoverer) needsRound(standing lifecycle.Standing) bool {
	if standing == lifecycle.Promised {
		return true
	}
	if r.Cfg.AutoRecover <= 0 || !r.leaderless() {
		return false
	}
	return standing == lifecycle.Member || r.discovery.SawCluster() || r.HasReserve()
}

// leaderless reports whether the node has known no leader since before the last survey.
func (r *Recoverer) leaderless() bool {
	return r.Raft.Leader() == "" && r.generation.LeaderlessFor() > 2*surveyInterval+discovery.Timeout
}

// follow waits for a while, or until the leader changes.
func (r *Recoverer) follow(ctx context.Context, changed <-chan struct{}) {
	r.conditions, r.unreplaced = Timer{}, Timer{}
	began := r.Clock.Wall()
	r.waiting.Store("")
	select {
	case s := <-r.returned:
		if err := r.initiate(ctx, s); err != nil && ctx.Err() == nil {
			r.Log.Warn("automatic recovery was abandoned; the next leader tries again", "err", err)
		}
	case <-changed:
	case <-r.wake:
	case <-time.After(RefreshInterval):
		if !r.continuity.Holds() && r.Raft.Leader() != r.Ident.ID {
			_, _ = r.survey(ctx, false) // so that a change of leader does not restart the wait of beginGeneration
		}
	case <-ctx.Done():
	}
	if r.continuous() { // otherwise the leader has accepted no writes
		r.leaderContact = core.Latest(began, r.Clock.Wall().Add(-r.generation.LeaderlessFor()))
	}
}

// round makes one survey, and acts on it.
func (r *Recoverer) round(ctx context.Context) {
	promise := r.generation.Promise()
	s, err := r.survey(ctx, false)
	if err != nil {
		r.conditions = Timer{}
		return
	}
	if promise != nil {
		r.settle(ctx, s, promise.Attempt)
	}
	if !r.continuity.Holds() && r.leaveIfOverruled(s) {
		return
	}
	if s.BlocksRival() {
		r.generation.LeaveGeneration("", "its cluster was lost before the node received any state, and the other replicas have formed a new one")
		return
	}
	r.useReserve(s)
	substitute := r.substitute(s)
	err = s.Obstacle()
	left := s.Wait() - r.conditions.Observe(err == nil, s.Fingerprint(), time.Now())
	switch open := s.CheckPromises(""); {
	case s.Self.ClusterId != r.Ident.ClusterID(), // the survey is out of date
		s.Self.ClusterId == "" && len(s.Survivors()) == 0 && !r.HasReserve(): // the node waits for a bootstrap
		r.waiting.Store("")
	case err != nil:
		r.waiting.Store("automatic recovery is blocked: " + err.Error() + substitute)
	case left > 0:
		r.waiting.Store(fmt.Sprintf("automatic recovery begins in about %v if nothing changes", max(left.Round(time.Second), time.Second)))
	case open != nil:
		r.waiting.Store("automatic recovery is due, but " + open.Error())
	case s.Survivors()[0].NodeId != r.Ident.ID:
		r.waiting.Store(fmt.Sprintf("automatic recovery is due on node %s, which has the best log", s.Survivors()[0].NodeId))
	default:
		if err := r.initiate(ctx, s); err != nil && ctx.Err() == nil {
			r.Log.Warn("automatic recovery was abandoned; its wait begins again", "err", err)
		}
		r.conditions = Timer{}
		r.waiting.Store("")
	}
}

// WaitReason says what a recovery is waiting for, or returns "" if none is expected.
func (r *Recoverer) WaitReason() string {
	why, _ := r.waiting.Load().(string)
	switch {
	case r.Raft.Leader() != "":
		return ""
	case why == "" && r.Cfg.AutoRecover > 0 && r.Ident.ClusterID() != "":
		return "automatic recovery checks its conditions if no leader is elected"
	}
	return why
}

// signalDelay is how long before its graceful stop a replica may have left the join names. It covers
// the preStop hook of the shipped manifests.
const signalDelay = 5 * time.Second

// LimitUnlistedStop fails a voter that has been stopping for almost Config.AutoRecover, unless the join
// names still list it. A graceful stop can take much longer than the drain, and a lease that is renewed
// after that time could outlast the wait of a new generation.
func (r *Recoverer) LimitUnlistedStop(ctx context.Context) (end func()) {
	if r.Cfg.AutoRecover == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for wait := r.Cfg.AutoRecover - signalDelay - 2*discovery.Timeout; syncutil.Sleep(ctx, wait) == nil; wait = surveyInterval {
			lookup, cancel := context.WithTimeout(ctx, discovery.Timeout)
			l := r.resolve(lookup, 0)
			if cancel(); !l.listed && ctx.Err() == nil && slices.Contains(r.Raft.Voters(), r.Ident.ID) {
				r.Fail(fmt.Errorf("the graceful stop must end within --auto-recover (%v), because this voter may have been replaced: %w", r.Cfg.AutoRecover, cmp.Or(l.Err, discovery.ErrNotListed)))
			}
		}
	}()
	return cancel
}
