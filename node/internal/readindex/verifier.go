package readindex

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
)

// LeaderVerifier proves leadership. A proof is a round that BEGAN after the question
// arrived: every other voter is asked for its current term, and a majority of
// the voters, this node included, must still be at the leader's. A voter raises
// its term before it votes, so such a majority means that no newer leader
// existed when the round began.
//
// raft.VerifyLeader is no such proof: it counts answers to heartbeats that were
// under way before the question, so a leader that was stopped and replaced, and
// then goes on, is told that it leads. An answer that old must not count here,
// nor may one be counted for two rounds.
//
// All who wait when a round begins share it; who comes while one is under way
// waits for the next.
type LeaderVerifier struct {
	self       string
	lead       consensus.Leadership
	call       consensus.Caller
	clock      clock.Clock
	timeout    time.Duration
	raftVerify func() error // instead of the round: a planted defect

	rounds *flightGroup[uint64]

	mu     sync.Mutex
	ctx    context.Context // of run
	probes map[string]*voterProbe
	wg     sync.WaitGroup
}

// voterProbe asks one voter, for one round at a time. One that hangs misses rounds
// and costs nothing else.
type voterProbe struct {
	next *round // that it shall ask for next; nil = idle is enough
	busy bool
}

// round is one question to all voters.
type round struct {
	term      uint64
	responses chan termResponse // one slot per voter
}

type termResponse struct {
	voter string
	term  uint64
	err   error
}

func NewLeaderVerifier(cfg consensus.Config) *LeaderVerifier {
	v := &LeaderVerifier{
		self:    cfg.Self.NodeID,
		lead:    cfg.Raft,
		call:    cfg.Peers,
		clock:   cfg.Clock,
		timeout: cfg.Timing.RaftTimeout,
		ctx:     context.Background(),
		probes:  map[string]*voterProbe{},
	}
	if cfg.Defects.VerifyLeaderProof {
		v.raftVerify = cfg.Verify
	}
	v.rounds = newFlightGroup(v.runRound)
	return v
}

// Run ends, with ctx, whatever is under way.
func (v *LeaderVerifier) Run(ctx context.Context) error {
	v.mu.Lock()
	v.ctx = ctx
	v.mu.Unlock()
	<-ctx.Done()
	v.rounds.stop(fsm.Errorf(fsm.CodeClosing, "the node has stopped"))
	v.wg.Wait()
	return nil
}

// Handle tells a leader the term of this node.
func (v *LeaderVerifier) Handle(context.Context, *nodepb.TermRequest) (*nodepb.TermReply, error) {
	term := v.lead.Term()
	if term == 0 {
		return nil, fsm.Errorf(fsm.CodeNotReady, "raft has not started")
	}
	return &nodepb.TermReply{Term: term}, nil
}

// Verify returns once it is certain that this node led in the term at some
// moment after the call. It fails with fsm.ErrNotReady where the node does not
// lead (any more) and with fsm.ErrNoQuorum where no majority answered in time.
func (v *LeaderVerifier) Verify(ctx context.Context, term uint64) error {
	verified, err := v.rounds.do(ctx)
	switch {
	case err != nil:
		return err
	case verified != term:
		// What was promised in one term is not proved by another.
		return consensus.NotLeaderError()
	}
	return nil
}

// runRound is one round.
func (v *LeaderVerifier) runRound() (uint64, error) {
	term, ok := v.lead.Serving()
	if !ok {
		return 0, consensus.NotLeaderError()
	}
	if v.raftVerify != nil {
		if err := v.raftVerify(); err != nil {
			return 0, consensus.NotLeaderError()
		}
		return term, nil
	}
	changed := v.lead.Changed()
	voters := v.lead.Voters()
	need, agree := len(voters)/2+1, 0
	if slices.Contains(voters, v.self) {
		agree++
	}
	if agree < need {
		if err := v.collectTerms(term, voters, need-agree, changed); err != nil {
			return 0, err
		}
	}
	// The answers are worth nothing if this node has moved on meanwhile.
	if now, ok := v.lead.Serving(); !ok || now != term || v.lead.Term() != term {
		return 0, consensus.NotLeaderError()
	}
	return term, nil
}

// collectTerms waits until need of the other voters have answered with the term.
func (v *LeaderVerifier) collectTerms(term uint64, voters []string, need int, changed <-chan struct{}) error {
	q := &round{term: term, responses: make(chan termResponse, len(voters))}
	left := 0
	v.mu.Lock()
	ctx := v.ctx
	for _, voter := range voters {
		if voter != v.self {
			left++
			v.dispatch(ctx, voter, q)
		}
	}
	v.mu.Unlock()

	timeout := v.clock.NewTimer()
	defer timeout.Stop()
	timeout.SetAt(v.clock.Boot() + v.timeout)
	for {
		select {
		case resp := <-q.responses:
			left--
			switch {
			case resp.err != nil:
			case resp.term > term:
				return consensus.NotLeaderError()
			case resp.term == term:
				need--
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
				return consensus.NotLeaderError()
			}
		case <-timeout.C():
			return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters responded within %v", v.timeout)
		case <-ctx.Done():
			return fsm.Errorf(fsm.CodeClosing, "the node has stopped")
		}
	}
}

// dispatch has the voter asked for q, now or once its asker is free; r.mu is held.
func (v *LeaderVerifier) dispatch(ctx context.Context, voter string, q *round) {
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

// probeVoter asks on while newer rounds come in.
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
		var reply nodepb.TermReply
		cctx, cancel := context.WithTimeoutCause(ctx, v.timeout, errSlowVoter)
		err := v.call.Call(cctx, voter, consensus.MethodTerm, &nodepb.TermRequest{}, &reply)
		cancel()
		q.responses <- termResponse{voter: voter, term: reply.GetTerm(), err: err}
	}
}

var errSlowVoter = errors.New("voter did not respond in time")
