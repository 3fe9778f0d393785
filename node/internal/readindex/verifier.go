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
	self    string
	lead    consensus.Leadership
	call    consensus.Caller
	clock   clock.Clock
	timeout time.Duration
	verify  func() error // instead of the round: a planted defect

	flights *flights[uint64]

	mu     sync.Mutex
	ctx    context.Context // of run
	asking map[string]*asker
	wg     sync.WaitGroup
}

// asker asks one voter, for one round at a time. One that hangs misses rounds
// and costs nothing else.
type asker struct {
	want *round // that it shall ask for next; nil = idle is enough
	busy bool
}

// round is one question to all voters.
type round struct {
	term    uint64
	answers chan verdict // one slot per voter
}

type verdict struct {
	voter string
	term  uint64
	err   error
}

func NewLeaderVerifier(cfg consensus.Config) *LeaderVerifier {
	r := &LeaderVerifier{
		self:    cfg.Self.NodeID,
		lead:    cfg.Raft,
		call:    cfg.Peers,
		clock:   cfg.Clock,
		timeout: cfg.Timing.RaftTimeout,
		ctx:     context.Background(),
		asking:  map[string]*asker{},
	}
	if cfg.Defects.VerifyLeaderProof {
		r.verify = cfg.Verify
	}
	r.flights = newFlights(r.fly)
	return r
}

// Run ends, with ctx, whatever is under way.
func (r *LeaderVerifier) Run(ctx context.Context) error {
	r.mu.Lock()
	r.ctx = ctx
	r.mu.Unlock()
	<-ctx.Done()
	r.flights.stop(fsm.Errorf(fsm.CodeClosing, "the node has stopped"))
	r.wg.Wait()
	return nil
}

// Handle tells a leader the term of this node.
func (r *LeaderVerifier) Handle(context.Context, *nodepb.TermRequest) (*nodepb.TermReply, error) {
	term := r.lead.Term()
	if term == 0 {
		return nil, fsm.Errorf(fsm.CodeNotReady, "raft has not started")
	}
	return &nodepb.TermReply{Term: term}, nil
}

// Verify returns once it is certain that this node led in the term at some
// moment after the call. It fails with fsm.ErrNotReady where the node does not
// lead (any more) and with fsm.ErrNoQuorum where no majority answered in time.
func (r *LeaderVerifier) Verify(ctx context.Context, term uint64) error {
	proved, err := r.flights.do(ctx)
	switch {
	case err != nil:
		return err
	case proved != term:
		// What was promised in one term is not proved by another.
		return consensus.NotLeaderError()
	}
	return nil
}

// fly is one round.
func (r *LeaderVerifier) fly() (uint64, error) {
	term, ok := r.lead.Serving()
	if !ok {
		return 0, consensus.NotLeaderError()
	}
	if r.verify != nil {
		if err := r.verify(); err != nil {
			return 0, consensus.NotLeaderError()
		}
		return term, nil
	}
	changed := r.lead.Changed()
	voters := r.lead.Voters()
	need, agree := len(voters)/2+1, 0
	if slices.Contains(voters, r.self) {
		agree++
	}
	if agree < need {
		if err := r.ask(term, voters, need-agree, changed); err != nil {
			return 0, err
		}
	}
	// The answers are worth nothing if this node has moved on meanwhile.
	if now, ok := r.lead.Serving(); !ok || now != term || r.lead.Term() != term {
		return 0, consensus.NotLeaderError()
	}
	return term, nil
}

// ask waits until need of the other voters have answered with the term.
func (r *LeaderVerifier) ask(term uint64, voters []string, need int, changed <-chan struct{}) error {
	q := &round{term: term, answers: make(chan verdict, len(voters))}
	left := 0
	r.mu.Lock()
	ctx := r.ctx
	for _, v := range voters {
		if v != r.self {
			left++
			r.dispatch(ctx, v, q)
		}
	}
	r.mu.Unlock()

	late := r.clock.NewTimer()
	defer late.Stop()
	late.SetAt(r.clock.Boot() + r.timeout)
	for {
		select {
		case v := <-q.answers:
			left--
			switch {
			case v.err != nil:
			case v.term > term:
				return consensus.NotLeaderError()
			case v.term == term:
				need--
			}
			if need <= 0 {
				return nil
			}
			if left < need {
				return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters answered")
			}
		case <-changed:
			changed = r.lead.Changed()
			if now, ok := r.lead.Serving(); !ok || now != term {
				return consensus.NotLeaderError()
			}
		case <-late.C():
			return fsm.Errorf(fsm.CodeNoQuorum, "no majority of the voters answered within %v", r.timeout)
		case <-ctx.Done():
			return fsm.Errorf(fsm.CodeClosing, "the node has stopped")
		}
	}
}

// dispatch has the voter asked for q, now or once its asker is free; r.mu is held.
func (r *LeaderVerifier) dispatch(ctx context.Context, voter string, q *round) {
	a := r.asking[voter]
	if a == nil {
		a = &asker{}
		r.asking[voter] = a
	}
	a.want = q
	if a.busy {
		return
	}
	a.busy = true
	r.wg.Go(func() { r.askOne(ctx, voter, a) })
}

// askOne asks on while newer rounds come in.
func (r *LeaderVerifier) askOne(ctx context.Context, voter string, a *asker) {
	for {
		r.mu.Lock()
		q := a.want
		a.want = nil
		if q == nil {
			a.busy = false
			delete(r.asking, voter)
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		var reply nodepb.TermReply
		cctx, cancel := context.WithTimeoutCause(ctx, r.timeout, errSlowVoter)
		err := r.call.Call(cctx, voter, consensus.MethodTerm, &nodepb.TermRequest{}, &reply)
		cancel()
		q.answers <- verdict{voter: voter, term: reply.GetTerm(), err: err}
	}
}

var errSlowVoter = errors.New("voter did not answer in time")
