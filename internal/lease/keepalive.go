package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/lease/downtime"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/overlap"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/lease/readindex"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
)

const (
	// maxRenewals limits the sessions in one request.
	maxRenewals = 4096
	// maxRequestsInFlight limits a node's concurrent keep-alive requests, so that they are batched.
	// maxSlowRequests replaces it in a slow cluster.
	maxRequestsInFlight = 2
	maxSlowRequests     = 6
	// maxSharedLag is how long the sessions of SendAll wait for the local replica to catch up
	// with one of them.
	maxSharedLag = 25 * time.Millisecond
)

// KeepAliveResponse is converted to node.KeepAliveResponse, which describes the fields.
type KeepAliveResponse struct {
	Revision   uint64
	TTL        time.Duration
	TrustedFor time.Duration
}

// KeepAlives sends keep-alives to the leader, and handles them when this node leads. One
// request carries all waiting sessions, both the node's own and those of its clients.
type KeepAlives struct {
	self     protocol.Self
	lead     protocol.Leadership
	call     protocol.Caller
	clock    clock.Clock
	machine  *fsm.Machine
	lessor   *lessor
	reader   *readindex.Reader
	margin   time.Duration
	timeout  time.Duration
	patience time.Duration // how long keep-alives go to a leader that raft has lost
	latency  *latency.Meter
	reporter *overlap.Reporter // its reports are attached to keep-alives
	detector *overlap.Detector // receives the reports when this node leads
	downtime *downtime.Recorder
	pacer    pacer

	leaderCtx  *protocol.LeaderContext
	replicaErr func() error // see protocol.Config.ReplicaErr

	mu       sync.Mutex
	waiting  []*renewalBatch
	inFlight int
	stopped  bool
	wg       sync.WaitGroup
}

// renewalBatch is one keep-alive request and its result.
type renewalBatch struct {
	ids   []string
	index map[string]int
	done  chan struct{}
	sent  time.Duration // just before the request was sent
	reply *nodepb.KeepAliveReply
	err   error

	// A batch that began with a routine keep-alive is not sent until delay is done.
	delay    context.Context
	endDelay context.CancelFunc
}

// confirmation is a keep-alive response from a verified leader.
type confirmation struct {
	sent     time.Duration
	changed  uint64 // revision of the last change to the session's leases
	revision uint64 // the leader's revision after the quorum check
	ttl      time.Duration
}

func newKeepAlives(cfg protocol.Config, l *lessor, rd *readindex.Reader) *KeepAlives {
	leaderCtx := protocol.NewLeaderContext(cfg.Raft)
	leaderCtx.UntilReplaced = true
	return &KeepAlives{
		self:      cfg.Self,
		lead:      cfg.Raft,
		call:      cfg.Peers,
		clock:     cfg.Clock,
		machine:   cfg.Machine,
		lessor:    l,
		reader:    rd,
		margin:    cfg.Timing.Margin,
		timeout:   cfg.Timing.RaftTimeout,
		patience:  cfg.Timing.SessionTTL / 2,
		latency:   cfg.Latency,
		leaderCtx: leaderCtx,
		pacer:     pacer{last: map[string]arrival{}},

		replicaErr: cfg.ReplicaErr,
	}
}

// run waits until ctx is done, then stops the requests in flight.
func (k *KeepAlives) run(ctx context.Context) error {
	k.leaderCtx.Watch(ctx)
	k.mu.Lock()
	k.stopped = true
	k.mu.Unlock()
	k.wg.Wait()
	return nil
}

// renew adds the session to a request that is sent after the call, and returns the leader's
// confirmation. fsm.ErrSessionExpired means that the leader does not know the session. Any
// other error implies nothing about the session.
func (k *KeepAlives) renew(ctx context.Context, id string, routine bool) (confirmation, error) {
	b, err := k.request(ctx, routine, id)
	if err != nil {
		return confirmation{}, err
	}
	return b.confirmation(id)
}

// request adds up to maxRenewals sessions to a request that is sent after the call, and returns
// that once it has the leader's reply.
func (k *KeepAlives) request(ctx context.Context, routine bool, ids ...string) (*renewalBatch, error) {
	k.mu.Lock()
	if k.stopped {
		k.mu.Unlock()
		return nil, fsm.Errorf(fsm.CodeClosing, "the node has stopped")
	}
	if n := len(k.waiting); n == 0 || len(k.waiting[n-1].ids)+len(ids) > maxRenewals {
		k.waiting = append(k.waiting, &renewalBatch{index: make(map[string]int, len(ids)), done: make(chan struct{})})
	}
	b := k.waiting[len(k.waiting)-1]
	if routine && len(k.waiting[0].ids) == 0 {
		b.delay, b.endDelay = context.WithTimeout(context.Background(), routineDelay)
	} else if first := k.waiting[0]; !routine && first.delay != nil {
		first.endDelay()
	}
	for _, id := range ids {
		if _, ok := b.index[id]; !ok {
			b.index[id] = len(b.ids)
			b.ids = append(b.ids, id)
		}
	}
	if k.inFlight < maxRequestsInFlight || k.inFlight < maxSlowRequests && k.latency.Slow() {
		k.inFlight++
		k.wg.Go(k.sendLoop)
	}
	k.mu.Unlock()

	select {
	case <-b.done:
		return b, b.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// confirmation returns the leader's reply for one session of the request.
func (b *renewalBatch) confirmation(id string) (confirmation, error) {
	a := b.reply.Answers[b.index[id]]
	if a.Code != 0 {
		return confirmation{}, renewalError(fsm.Code(a.Code))
	}
	return confirmation{
		sent: b.sent, changed: a.ChangedRevision, revision: b.reply.Revision,
		ttl: time.Duration(a.TtlMs) * time.Millisecond,
	}, nil
}

// renewalError converts the leader's refusal code to an error.
func renewalError(code fsm.Code) error {
	switch code {
	case fsm.CodeSessionExpired:
		return fsm.Errorf(code, "unknown session: it was closed or has expired; open a new one")
	case fsm.CodeNotReady:
		return fsm.Errorf(code, "the session is expiring; open a new one once its expiry is committed")
	}
	return fsm.Errorf(code, "the leader refused to renew the session")
}

// sendLoop sends the waiting batches until none is left.
func (k *KeepAlives) sendLoop() {
	for {
		k.mu.Lock()
		if len(k.waiting) == 0 {
			k.inFlight--
			k.mu.Unlock()
			return
		}
		b := k.waiting[0]
		if b.delay != nil && b.delay.Err() == nil {
			k.mu.Unlock()
			<-b.delay.Done()
			continue
		}
		k.waiting = append(k.waiting[:0], k.waiting[1:]...)
		k.mu.Unlock()

		ctx, cancel := k.latency.WithTimeout(k.leaderCtx.Context(), 2, k.timeout, protocol.ErrSlowLeader)
		q := &nodepb.KeepAliveRequest{SessionIds: b.ids}
		report := k.reporter.Report()
		if report != nil {
			q.Report = report.Msg
		}
		k.downtime.Prepare(q)
		b.sent = k.clock.Boot()
		b.reply, b.err = k.deliver(ctx, q)
		k.downtime.HandleReply(b.reply, b.sent)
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
			// This revision includes every write acknowledged before the request was sent.
			k.reader.Covers(b.sent, b.reply.Revision)
		}
		close(b.done)
	}
}

func (k *KeepAlives) deliver(ctx context.Context, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	leader := k.lead.Leader()
	// The heartbeats may only be late or lost. But a node that raft cannot reach at all can neither use
	// its session nor close it, so the session must expire.
	if last, lostFor := k.leaderCtx.Leader(); leader == "" && (lostFor < k.patience || k.latency.Slow()) {
		leader = last
	}
	switch leader {
	case "":
		return nil, fsm.Errorf(fsm.CodeNotReady, "no leader is known")
	case k.self.NodeID:
		return k.handle(ctx, k.self.Sender(), q)
	default:
		reply := new(nodepb.KeepAliveReply)
		if err := k.call.Call(ctx, leader, protocol.MethodKeepAlive, q, reply); err != nil {
			return nil, err
		}
		return reply, nil
	}
}

// handle renews sessions on the leader. It extends the deadlines first and starts the quorum
// check afterwards, so the check proves leadership at the time of arrival. Otherwise a newer
// leader, unknown to this node, could have granted the leases elsewhere while this node
// confirms them.
func (k *KeepAlives) handle(ctx context.Context, from protocol.Sender, q *nodepb.KeepAliveRequest) (*nodepb.KeepAliveReply, error) {
	if len(q.SessionIds) == 0 || len(q.SessionIds) > maxRenewals {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "keep-alive has %d sessions; it must have 1 to %d", len(q.SessionIds), maxRenewals)
	}
	if k.latency.Slow() { // after a refusal, the retry would take another round trip
		k.lessor.awaitServing(ctx, k.latency.Stretch(k.timeout))
	}
	arrived := k.clock.Boot()
	term, ok := k.lead.Serving()
	if !ok {
		return nil, protocol.NotLeaderError()
	}
	statuses, ok := k.lessor.renew(term, q.SessionIds, arrived, make([]renewalStatus, 0, len(q.SessionIds)))
	if !ok {
		return nil, protocol.NotLeaderError()
	}
	if err := k.reader.Verifier.Verify(ctx, term); err != nil {
		return nil, err
	}
	// Read the state after the quorum check. A response carries the newest change that this
	// leader knows, and the holder counts it only once its replica has that change too.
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
			// The expiry is decided but may never be committed, and the session may survive
			// under the next leader. So do not report it as expired.
			a.Code = uint32(fsm.CodeNotReady)
		default:
			a.ChangedRevision = s.ChangedRevision
			a.TtlMs = s.TTL.Milliseconds()
		}
	}
	reply.Report = k.detector.Accept(from, term, q.Report, arrived)
	k.downtime.Handle(term, view, q, arrived, reply)
	return reply, nil
}

// Send renews a client's session. It waits until the local replica covers the response, so
// that a later view has every change to the session that the leader knew.
func (k *KeepAlives) Send(ctx context.Context, id string) (KeepAliveResponse, error) {
	s, known := k.machine.View().Session(id)
	routine := known && k.pacer.routine(s, k.clock.Boot())
	c, err := withRetries(ctx, k, func() (confirmation, error) {
		defer func() { routine = false }() // a retry is late already
		return k.renew(ctx, id, routine)
	})
	if err != nil {
		return KeepAliveResponse{}, err
	}
	return k.awaitReplica(ctx, id, c)
}

// SendAll is Send for up to maxRenewals sessions. It calls done for each before it returns. A
// session that would hold up the others fails with fsm.ErrNotReady: one that is expiring, or whose
// last change the local replica lacks.
func (k *KeepAlives) SendAll(ctx context.Context, ids []string, done func(int, KeepAliveResponse, error)) {
	b, failure := withRetries(ctx, k, func() (*renewalBatch, error) { return k.request(ctx, false, ids...) })
	ctx, cancel := context.WithTimeout(ctx, maxSharedLag)
	defer cancel()
	for i, id := range ids {
		if failure != nil {
			done(i, KeepAliveResponse{}, failure)
		} else if c, err := b.confirmation(id); err != nil {
			done(i, KeepAliveResponse{}, err)
		} else if resp, err := k.awaitReplica(ctx, id, c); err == nil || errors.Is(err, fsm.ErrSessionExpired) {
			done(i, resp, err)
		} else {
			done(i, resp, fsm.Errorf(fsm.CodeNotReady, "the local replica lags behind the keep-alive response; retry"))
		}
	}
}

// withRetries calls renew until it has a final result or ctx is done.
func withRetries[T any](ctx context.Context, k *KeepAlives, renew func() (T, error)) (T, error) {
	for try := 0; ; try++ {
		result, err := renew()
		switch {
		case err == nil, errors.Is(err, fsm.ErrSessionExpired), errors.Is(err, fsm.ErrClosing), errors.Is(err, fsm.ErrInvalidArgument):
			return result, err
		case ctx.Err() != nil:
			return result, protocol.Canceled(ctx, "the keep-alive was not confirmed")
		}
		if protocol.WaitRetry(ctx, k.clock, k.lead, try) != nil {
			return result, protocol.Canceled(ctx, "the keep-alive was not confirmed: "+err.Error())
		}
	}
}

// awaitReplica waits until the local replica covers c.
func (k *KeepAlives) awaitReplica(ctx context.Context, id string, c confirmation) (KeepAliveResponse, error) {
	for _, revision := range []uint64{c.changed, c.revision} {
		if err := k.machine.Wait(ctx, revision); err != nil {
			return KeepAliveResponse{}, protocol.Canceled(ctx, "the local replica lags behind the keep-alive response")
		}
		view := k.machine.View()
		if _, ok := view.Session(id); ok { // or else the replica may not have applied its opening yet
			return KeepAliveResponse{Revision: view.Revision(), TTL: c.ttl, TrustedFor: c.ttl - max(k.margin, c.ttl/10)}, nil
		}
	}
	return KeepAliveResponse{}, renewalError(fsm.CodeSessionExpired)
}
