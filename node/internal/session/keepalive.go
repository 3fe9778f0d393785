package session

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/overlap"
	"github.com/miwnode/miwnode/node/internal/readindex"
	"github.com/miwnode/miwnode/node/nodepb"
)

const (
	// maxRenewals bounds the sessions in one request.
	maxRenewals = 4096
	// maxRequestsInFlight is how many requests a node has under way.
	maxRequestsInFlight = 2
)

// KeepAliveResponse is what a client's keep-alive brings.
type KeepAliveResponse struct {
	// Revision is that of the local copy which Leases was read from.
	Revision uint64
	TTL      time.Duration
	// TrustedFor is TTL less the margin, counted from the moment at which the
	// client sent its request.
	TrustedFor time.Duration
	// Leases are those of the session. One is confirmed only if it is here as
	// held.
	Leases []*fsm.Lease
}

// KeepAlives carries keep-alives to the leader: one request for all sessions of
// this node that wait, the node's own and its clients', and answers them where
// this node leads.
type KeepAlives struct {
	self     consensus.Self
	lead     consensus.Leadership
	call     consensus.Caller
	clock    clock.Clock
	machine  *fsm.Machine
	verifier *readindex.LeaderVerifier
	lessor   *lessor
	reader   *readindex.Reader
	margin   time.Duration
	timeout  time.Duration
	reporter *overlap.Reporter // whose reports travel along
	detector *overlap.Detector // who takes them where this node leads

	leaderCtx  *consensus.LeaderContext
	replicaErr func() error // see leaseConfig

	mu       sync.Mutex
	waiting  []*renewalBatch
	inFlight int
	stopped  bool
	wg       sync.WaitGroup
}

// renewalBatch is one request.
type renewalBatch struct {
	ids   []string
	index map[string]int
	done  chan struct{}
	sent  time.Duration // just before the request was sent
	reply *nodepb.KeepAliveReply
	err   error
}

// confirmation is a proved answer to a keep-alive.
type confirmation struct {
	sent     time.Duration
	changed  uint64 // revision of the last change to the session's leases
	revision uint64 // of the leader, after the proof
	ttl      time.Duration
}

func newKeepAlives(cfg consensus.Config, verifier *readindex.LeaderVerifier, l *lessor, rd *readindex.Reader) *KeepAlives {
	return &KeepAlives{
		self:      cfg.Self,
		lead:      cfg.Raft,
		call:      cfg.Peers,
		clock:     cfg.Clock,
		machine:   cfg.Machine,
		verifier:  verifier,
		lessor:    l,
		reader:    rd,
		margin:    cfg.Timing.Margin,
		timeout:   2 * cfg.Timing.RaftTimeout,
		leaderCtx: consensus.NewLeaderContext(cfg.Raft),

		replicaErr: cfg.ReplicaErr,
	}
}

// run ends, with ctx, whatever is under way.
func (k *KeepAlives) run(ctx context.Context) error {
	k.leaderCtx.Watch(ctx)
	k.mu.Lock()
	k.stopped = true
	k.mu.Unlock()
	k.wg.Wait()
	return nil
}

// renew sends a keep-alive for the session, after the call, with all others
// that wait, and returns the proved answer. fsm.ErrSessionExpired: the leader
// knows no such session. Any other error says nothing about the session.
func (k *KeepAlives) renew(ctx context.Context, id string) (confirmation, error) {
	k.mu.Lock()
	if k.stopped {
		k.mu.Unlock()
		return confirmation{}, fsm.Errorf(fsm.CodeClosing, "the node has stopped")
	}
	if n := len(k.waiting); n == 0 || len(k.waiting[n-1].ids) >= maxRenewals {
		k.waiting = append(k.waiting, &renewalBatch{index: map[string]int{}, done: make(chan struct{})})
	}
	b := k.waiting[len(k.waiting)-1]
	i, ok := b.index[id]
	if !ok {
		i = len(b.ids)
		b.ids = append(b.ids, id)
		b.index[id] = i
	}
	if k.inFlight < maxRequestsInFlight {
		k.inFlight++
		k.wg.Go(k.sendLoop)
	}
	k.mu.Unlock()

	select {
	case <-b.done:
	case <-ctx.Done():
		return confirmation{}, context.Cause(ctx)
	}
	if b.err != nil {
		return confirmation{}, b.err
	}
	a := b.reply.Answers[i]
	if a.Code != 0 {
		return confirmation{}, renewalError(fsm.Code(a.Code))
	}
	return confirmation{
		sent: b.sent, changed: a.ChangedRevision, revision: b.reply.Revision,
		ttl: time.Duration(a.TtlMs) * time.Millisecond,
	}, nil
}

// renewalError is a refusal of the leader.
func renewalError(code fsm.Code) error {
	switch code {
	case fsm.CodeSessionExpired:
		return fsm.Errorf(code, "unknown session: it was closed or has expired; open a new one")
	case fsm.CodeNotReady:
		return fsm.Errorf(code, "the session is expiring; open a new one once its expiry is committed")
	}
	return fsm.Errorf(code, "the leader refused to renew the session")
}

func (k *KeepAlives) sendLoop() {
	for {
		k.mu.Lock()
		if len(k.waiting) == 0 {
			k.inFlight--
			k.mu.Unlock()
			return
		}
		b := k.waiting[0]
		k.waiting = append(k.waiting[:0], k.waiting[1:]...)
		k.mu.Unlock()

		ctx, cancel := context.WithTimeoutCause(k.leaderCtx.Context(), k.timeout, consensus.ErrSlowLeader)
		q := &nodepb.KeepAliveRequest{SessionIds: b.ids}
		report := k.reporter.Report()
		if report != nil {
			q.Report = report.Msg
		}
		b.sent = k.clock.Boot()
		b.reply, b.err = k.deliver(ctx, q)
		if report != nil {
			k.reporter.HandleReply(report, b.reply.GetReport())
		}
		cancel()
		if b.err == nil && len(b.reply.Answers) != len(b.ids) {
			b.err = fsm.Errorf(fsm.CodeInternal, "got %d responses for %d keep-alives", len(b.reply.Answers), len(b.ids))
		}
		if b.err == nil && k.replicaErr != nil {
			b.err = k.replicaErr()
		}
		if b.err == nil {
			// All that was acknowledged before the sending is in this revision.
			k.reader.Covers(b.sent, b.reply.Revision)
		}
		close(b.done)
	}
}

func (k *KeepAlives) deliver(ctx context.Context, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	switch leader := k.lead.Leader(); leader {
	case "":
		return nil, fsm.Errorf(fsm.CodeNotReady, "no leader is known")
	case k.self.NodeID:
		return k.handle(ctx, k.self.Sender(), q)
	default:
		reply := new(nodepb.KeepAliveReply)
		if err := k.call.Call(ctx, leader, consensus.MethodKeepAlive, q, reply); err != nil {
			return nil, err
		}
		return reply, nil
	}
}

// handle answers keep-alives where this node leads. The deadlines are moved
// first and the proof begins after that, so it covers the arrival: had a newer
// leader existed then, it might have given the leases away while this node, who
// has not heard of it, confirms them.
func (k *KeepAlives) handle(ctx context.Context, from consensus.Sender, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	if len(q.SessionIds) == 0 || len(q.SessionIds) > maxRenewals {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "keep-alive has %d sessions; it must have 1 to %d", len(q.SessionIds), maxRenewals)
	}
	arrived := k.clock.Boot()
	term, ok := k.lead.Serving()
	if !ok {
		return nil, consensus.NotLeaderError()
	}
	statuses, ok := k.lessor.renew(term, q.SessionIds, arrived, make([]renewalStatus, 0, len(q.SessionIds)))
	if !ok {
		return nil, consensus.NotLeaderError()
	}
	if err := k.verifier.Verify(ctx, term); err != nil {
		return nil, err
	}
	// Read after the proof: an answer carries the newest change that this
	// leader knows, and a holder counts it only once its copy has that, too.
	view := k.machine.View()
	reply := &nodepb.KeepAliveReply{Revision: view.Revision(), Answers: make([]*nodepb.SessionAnswer, len(statuses))}
	answers := make([]nodepb.SessionAnswer, len(statuses))
	for i, id := range q.SessionIds {
		a := &answers[i]
		reply.Answers[i] = a
		s, live := view.Session(id)
		switch {
		case !live:
			a.Code = uint32(fsm.CodeSessionExpired)
		case statuses[i] != renewed:
			// Its expiry is decided but not committed, and may never be: the
			// session may live on under the next leader. So no word of its end.
			a.Code = uint32(fsm.CodeNotReady)
		default:
			a.ChangedRevision = s.ChangedRevision
			a.TtlMs = s.TTL.Milliseconds()
		}
	}
	reply.Report = k.detector.Accept(from, term, q.Report, arrived)
	return reply, nil
}

// Send renews a client's session and waits for the local copy to cover the
// answer, so that the leases it lists are those that were confirmed.
func (k *KeepAlives) Send(ctx context.Context, id string) (KeepAliveResponse, error) {
	for try := 0; ; try++ {
		c, err := k.renew(ctx, id)
		switch {
		case err == nil:
			return k.awaitReplica(ctx, id, c)
		case errors.Is(err, fsm.ErrSessionExpired), errors.Is(err, fsm.ErrClosing), errors.Is(err, fsm.ErrInvalidArgument):
			return KeepAliveResponse{}, err
		case ctx.Err() != nil:
			return KeepAliveResponse{}, consensus.Canceled(ctx, "the keep-alive was not confirmed")
		}
		if consensus.WaitRetry(ctx, k.clock, k.lead, try) != nil {
			return KeepAliveResponse{}, consensus.Canceled(ctx, "the keep-alive was not confirmed: "+err.Error())
		}
	}
}

func (k *KeepAlives) awaitReplica(ctx context.Context, id string, c confirmation) (KeepAliveResponse, error) {
	for _, revision := range []uint64{c.changed, c.revision} {
		if err := k.machine.Wait(ctx, revision); err != nil {
			return KeepAliveResponse{}, consensus.Canceled(ctx, "the local replica lags behind the keep-alive response")
		}
		view := k.machine.View()
		if _, ok := view.Session(id); !ok {
			continue // this copy may not have its opening yet
		}
		a := KeepAliveResponse{Revision: view.Revision(), TTL: c.ttl, TrustedFor: c.ttl - max(k.margin, c.ttl/10)}
		for l := range view.SessionLeases(id) {
			a.Leases = append(a.Leases, l)
		}
		return a, nil
	}
	return KeepAliveResponse{}, renewalError(fsm.CodeSessionExpired)
}
