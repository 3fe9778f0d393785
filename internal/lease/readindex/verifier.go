package readindex

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

// quickRound is how long a round relies on the voters that completed the previous round, counted
// from the start of that one.
const quickRound = 5 * time.Millisecond

// maxOwnRounds limits the callers that run a round of their own at a time.
const maxOwnRounds = 12

// LeaderVerifier proves that this node is the leader. The proof is a round that began after
// the request arrived: the other voters are asked for their current term, and a majority of the
// voters, counting this node, must still be in the leader's term. A voter raises its term
// before it votes, so such a majority means that no newer leader existed when the round began.
//
// raft.VerifyLeader is no such proof. It counts responses to heartbeats that were in flight
// before the call, so it succeeds on a leader that was paused, replaced and then resumed. Here
// a response counts only for the round that requested it.
//
// All callers that are waiting when a round begins share it. A caller that arrives during a
// round waits for the next. While rounds follow each other closely, a round first asks only the
// voters that completed the previous one. In a slow cluster a few callers do not wait, and run
// a round of their own.
type LeaderVerifier struct {
	self    string
	lead    protocol.Leadership
	call    protocol.Caller
	clock   clock.Clock
	timeout time.Duration
	latency *latency.Meter

	rounds    *flightGroup[uint64]
	ownRounds *semaphore.Weighted
	// Only the shared round in progress uses these.
	quick      []string      // the voters that completed the previous round
	quickUntil time.Duration // when the next round asks the others too

	mu     sync.Mutex
	ctx    context.Context // Run's context
	probes map[string]*voterProbe
	wg     sync.WaitGroup
}

// voterProbe queries one voter, for one round at a time. A voter that hangs misses rounds but
// delays nothing else.
type voterProbe struct {
	next *round // the round to query for next, or nil
	busy bool
}

// round is one query of all voters.
type round struct {
	term      uint64
	shared    bool
	responses chan termResponse // buffered for every voter
}

type termResponse struct {
	voter string
	term  uint64
	err   error
}

// NewLeaderVerifier returns a LeaderVerifier. The caller must call Run.
func NewLeaderVerifier(cfg protocol.Config) *LeaderVerifier {
	v := &LeaderVerifier{
		self:    cfg.Self.NodeID,
		lead:    cfg.Raft,
		call:    cfg.Peers,
		clock:   cfg.Clock,
		timeout: cfg.Timing.RaftTimeout,
		latency: cfg.Latency,
		ctx:     context.Background(),
		probes:  map[string]*voterProbe{},
	}
	v.rounds = newFlightGroup(func() (uint64, error) { return v.runRound(true) })
	v.ownRounds = semaphore.NewWeighted(maxOwnRounds)
	return v
}

// Run waits until ctx is done, then stops the round and the probes in progress.
func (v *LeaderVerifier) Run(ctx context.Context) error {
	v.mu.Lock()
	v.ctx = ctx
	v.mu.Unlock()
	<-ctx.Done()
	v.rounds.stop(fsm.Errorf(fsm.CodeClosing, "the node has stopped"))
	_ = v.ownRounds.Acquire(context.Background(), maxOwnRounds) // it fails only with its context
	v.wg.Wait()
	return nil
}

// Handle returns this node's term to a leader.
func (v *LeaderVerifier) Handle(context.Context, *nodepb.TermRequest) (*nodepb.TermReply, error) {
	term := v.lead.Term()
	if term == 0 {
		return nil, fsm.Errorf(fsm.CodeNotReady, "raft has not started")
	}
	return &nodepb.TermReply{Term: term}, nil
}

// Verify returns nil once it is certain that this node was the leader in term at some moment
// after the call. It fails with fsm.ErrNotReady if the node is not that leader, and with
// fsm.ErrNoQuorum if no majority responds in time.
func (v *LeaderVerifier) Verify(ctx context.Context, term uint64) error {
	verified, err := v.nextRound(ctx)
	switch {
	case err != nil:
		return err
	case verified != term:
		// Leadership in another term does not back a deadline or read index from this one.
		return protocol.NotLeaderError()
	}
	return nil
}

// nextRound returns the result of a round that begins after the call.
func (v *LeaderVerifier) nextRound(ctx context.Context) (uint64, error) {
	if v.latency.Slow() && v.ownRounds.TryAcquire(1) {
		defer v.ownRounds.Release(1)
		return v.runRound(false)
	}
	return v.rounds.do(ctx)
}

// runRound runs one round and returns the term that it verified.
func (v *LeaderVerifier) runRound(shared bool) (uint64, error) {
	term, ok := v.lead.Serving()
	if !ok {
		return 0, protocol.NotLeaderError()
	}
	changed := v.lead.Changed()
	voters := v.lead.Voters()
	need, agree := len(voters)/2+1, 0
	if slices.Contains(voters, v.self) {
		agree++
	}
	if agree < need {
		if err := v.collectTerms(term, shared, voters, need-agree, changed); err != nil {
			return 0, err
		}
	}
	// The responses prove nothing if this node has left the term meanwhile.
	if now, ok := v.lead.Serving(); !ok || now != term || v.lead.Term() != term {
		return 0, protocol.NotLeaderError()
	}
	return term, nil
}

// collectTerms waits until need of the other voters have responded with term.
func (v *LeaderVerifier) collectTerms(term uint64, shared bool, voters []string, need int, changed <-chan struct{}) error {
	q := &round{term: term, shared: shared, responses: make(chan termResponse, len(voters))}
	unasked := slices.DeleteFunc(slices.Clone(voters), func(voter string) bool { return voter == v.self })
	left, began := len(unasked), v.clock.Boot()
	v.mu.Lock()
	ctx := v.ctx
	v.mu.Unlock()
	timeout := v.clock.NewTimer()
	defer timeout.Stop()
	ask := func(these []string, until time.Duration) {
		timeout.SetAt(until)
		v.mu.Lock()
		defer v.mu.Unlock()
		for _, voter := range these {
			if i := slices.Index(unasked, voter); i >= 0 {
				unasked = slices.Delete(unasked, i, i+1)
				v.dispatch(ctx, voter, q)
			}
		}
	}
	askAll := func() { ask(voters, began+v.latency.Stretch(v.timeout)) }
	// A shared round that closely follows another first asks the voters that completed that one,
	// if they are just enough for a majority. Other rounds run concurrently, and must not read
	// v.quick or v.quickUntil.
	followsClosely := shared && began < v.quickUntil
	hasSpareVoters := need < left
	if followsClosely && len(v.quick) == need && hasSpareVoters {
		ask(v.quick, v.quickUntil)
	} else {
		askAll()
	}
	var agreed []string
	if shared {
		defer func() { v.quick, v.quickUntil = agreed, began+quickRound }()
	}
	for {
		select {
		case resp := <-q.responses:
			left--
			switch {
			case resp.err != nil, resp.term < term:
				askAll()
			case resp.term > term:
				return protocol.NotLeaderError()
			default:
				need--
				agreed = append(agreed, resp.voter)
			}
			if need <= 0 {
				return nil
			}
			if left < need {
				return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters responded")
			}
		case <-changed:
			changed = v.lead.Changed()
			if now, ok := v.lead.Serving(); !ok || now != term {
				return protocol.NotLeaderError()
			}
		case <-timeout.C():
			if len(unasked) == 0 {
				v.latency.Refresh()
			}
			if len(unasked) > 0 || v.clock.Boot() < began+v.latency.Stretch(v.timeout) {
				askAll()
				continue
			}
			return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters responded within %v", v.latency.Stretch(v.timeout).Round(time.Millisecond))
		case <-ctx.Done():
			return fsm.Errorf(fsm.CodeClosing, "the node has stopped")
		}
	}
}

// dispatch queries the voter for q, now or once its probe is free. v.mu must be held.
func (v *LeaderVerifier) dispatch(ctx context.Context, voter string, q *round) {
	if !q.shared {
		v.wg.Go(func() { v.query(ctx, voter, q) })
		return
	}
	probe := v.probes[voter]
	if probe == nil {
		probe = &voterProbe{}
		v.probes[voter] = probe
	}
	probe.next = q
	if probe.busy {
		return
	}
	probe.busy = true
	v.wg.Go(func() { v.probeVoter(ctx, voter, probe) })
}

// probeVoter queries the voter for as long as new rounds arrive.
func (v *LeaderVerifier) probeVoter(ctx context.Context, voter string, probe *voterProbe) {
	for {
		v.mu.Lock()
		q := probe.next
		probe.next = nil
		if q == nil {
			probe.busy = false
			delete(v.probes, voter)
			v.mu.Unlock()
			return
		}
		v.mu.Unlock()
		v.query(ctx, voter, q)
	}
}

// query asks the voter for its term, and passes the response to q.
func (v *LeaderVerifier) query(ctx context.Context, voter string, q *round) {
	var reply nodepb.TermReply
	cctx, cancel := v.latency.WithTimeout(ctx, 1, v.timeout, errSlowVoter)
	err := v.call.Call(cctx, voter, protocol.MethodTerm, &nodepb.TermRequest{}, &reply)
	cancel()
	q.responses <- termResponse{voter: voter, term: reply.GetTerm(), err: err}
}

var errSlowVoter = errors.New("voter did not respond in time")
