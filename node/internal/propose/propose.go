package propose

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/clock"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/failpoint"
)

const (
	// maxQueued and maxQueuedBytes bound the commands of this node that have no
	// answer yet; more are refused with fsm.ErrOverloaded.
	maxQueued      = 16 << 10
	maxQueuedBytes = 64 << 20
	// queueReserve is room beyond that for commands that give something back:
	// a queue that is full must not keep what would empty it from being said.
	queueReserve = 2 << 10
	// requestIDLifetime is how long a command whose caller gave up unanswered keeps its
	// request ID alive, so that a repeat is recognized.
	requestIDLifetime = time.Minute
	// maxWindow bounds the request IDs from the low-water mark up, and with them
	// the results that the replicated state remembers for this node.
	maxWindow = 32 << 10
)

// Func is proposer.propose.
type Func func(ctx context.Context, op fsm.Op, opts ...Option) (*fsm.Result, error)

// Option is an extra of one Propose.
type Option func(*proposeOptions)

type proposeOptions struct {
	key     string
	hash    []byte
	request RequestID
}

// WithIdempotency has the replicated state remember the answer under key for ten
// minutes: a repeat through any node gets the first answer, one whose hash
// differs is refused.
func WithIdempotency(key string, hash []byte) Option {
	return func(o *proposeOptions) { o.key, o.hash = key, hash }
}

// RequestID names a command of this node. An fsm.ErrUncertain has it as Detail.
type RequestID struct {
	Boot uint64 `json:"boot"`
	Seq  uint64 `json:"seq"`
}

// WithRequest repeats a command, which must be the same, under the ID of a try
// that ended with fsm.ErrUncertain: it is applied once at most, and answered as
// the first time if it was. IDs are kept for a minute.
func WithRequest(id RequestID) Option {
	return func(o *proposeOptions) { o.request = id }
}

// Proposer brings commands into the log. Each has a request ID (boot, sequence)
// and is sent again under it until it is answered or its caller's ctx ends, so
// it is applied once at most whatever becomes of leaders and answers.
//
// Where this node leads, what waits is packed into one entry of the log, one in
// flight; elsewhere one request to the leader carries what waits, two in flight.
// No goroutine is made per command.
type Proposer struct {
	self            consensus.Self
	lead            consensus.Leadership
	call            consensus.Caller
	machine         *fsm.Machine
	clock           clock.Clock
	log             *slog.Logger
	timeout         time.Duration // of a request to the leader
	leaderCtx       *consensus.LeaderContext
	limit           int  // maxQueued, less in tests
	ackBeforeCommit bool // answer before commit: a planted defect
	hooks           *failpoint.Hooks
	// Granted is told of each answer, for Defects.AcquireTrusts only.
	Granted func(op fsm.Op, sent time.Duration, r *fsm.Result)
	wake    chan struct{} // one slot: there is something to do

	mu       sync.Mutex
	queue    []*command // waits to be sent, in order
	open     int        // commands of this node without an answer, and their bytes
	bytes    int
	window   window
	retained []retainedID
	peers    peerQueue
	forwards int           // requests to the leader under way
	retryAt  time.Duration // after a failure: send nothing before
	failures int           // in a row
	stopped  bool
	wg       sync.WaitGroup
}

// commandState is where a command is.
type commandState uint8

const (
	queued commandState = iota
	inFlight
	completed
	abandoned // its caller has gone
)

// command is one command of this node. Its fields are under the proposer's mu
// but for the body, which never changes.
type command struct {
	seq   uint64
	body  []byte // serialized fsm.Command without its sequence
	needs uint32 // state version
	state commandState
	// maybeSent: it may be in some leader's log.
	maybeSent bool
	reply     chan commandReply // one slot
}

type commandReply struct {
	result *fsm.Result
	err    error
}

// retainedID is a request ID kept for a repeat.
type retainedID struct {
	seq   uint64
	until time.Duration
}

func New(cfg consensus.Config) *Proposer {
	return &Proposer{
		self:            cfg.Self,
		lead:            cfg.Raft,
		call:            cfg.Peers,
		machine:         cfg.Machine,
		clock:           cfg.Clock,
		log:             cfg.Log,
		timeout:         max(2*time.Second, 4*cfg.Timing.RaftTimeout),
		leaderCtx:       consensus.NewLeaderContext(cfg.Raft),
		limit:           maxQueued,
		ackBeforeCommit: cfg.Defects.AckBeforeCommit,
		hooks:           cfg.Hooks,
		wake:            make(chan struct{}, 1),
		window:          window{low: 1, next: 1},
	}
}

// Propose commits op and returns its result once the local copy covers it.
func (p *Proposer) Propose(ctx context.Context, op fsm.Op, opts ...Option) (*fsm.Result, error) {
	var o proposeOptions
	for _, opt := range opts {
		opt(&o)
	}
	// What the replicated version does not know yet must not get into the log:
	// members that can't apply it would halt.
	cmd := fsm.NewCommand(op)
	cmd.IdempotencyKey, cmd.IdempotencyHash = o.key, o.hash
	needs := fsm.Needs(op)
	if needs > 1 { // an empty copy does not tell
		if err := p.machine.Wait(ctx, 1); err != nil {
			if ctx.Err() == nil {
				return nil, fsm.Errorf(fsm.CodeNotReady, "the local replica is empty: %v", err)
			}
			return nil, consensus.Canceled(ctx, "the command was not sent: the local replica is empty")
		}
	}
	if err := fsm.CheckCommand(cmd, p.version()); err != nil {
		return nil, err
	}
	body, err := proto.Marshal(cmd)
	if err != nil {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "encode command: %v", err)
	}
	if ctx.Err() != nil {
		return nil, consensus.Canceled(ctx, "the command was not sent")
	}
	c := &command{body: body, needs: needs, reply: make(chan commandReply, 1)}
	var sent time.Duration
	if p.Granted != nil {
		sent = p.clock.Boot()
	}
	if err := p.enqueue(c, o.request, freesResources(op)); err != nil {
		return nil, err
	}
	if p.ackBeforeCommit && hasEmptyResult(op) {
		return &fsm.Result{Revision: p.machine.View().Revision()}, nil
	}
	select {
	case r := <-c.reply:
		if p.Granted != nil {
			p.Granted(op, sent, r.result)
		}
		if name, ok := responseFailpoint(op); ok && failpoint.Hit(p.hooks, name) != nil {
			return nil, p.uncertain(c.seq, "the response was dropped")
		}
		return r.result, r.err
	case <-ctx.Done():
		return p.abandon(ctx, c)
	}
}

// version is the newest state version that may be proposed, as far as the copy
// tells: while it is empty, what every binary knows.
func (p *Proposer) version() uint32 { return max(1, p.machine.View().Cluster().Version) }

// hasEmptyResult are the commands whose success can be said before it is
// known, for the planted defect.
func hasEmptyResult(op fsm.Op) bool {
	switch op.(type) {
	case *fsm.Release, *fsm.CloseSession, *fsm.MarkInstance, *fsm.Transfer, *fsm.Revoke:
		return true
	}
	return false
}

// freesResources tells whether op frees something.
func freesResources(op fsm.Op) bool {
	switch op.(type) {
	case *fsm.Release, *fsm.CancelWait, *fsm.CloseSession:
		return true
	}
	return false
}

func (p *Proposer) enqueue(c *command, repeat RequestID, reserved bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	room := p.limit
	if reserved {
		room += queueReserve
	}
	switch {
	case p.stopped:
		return fsm.Errorf(fsm.CodeClosing, "the node has stopped")
	case p.open >= room || p.bytes+len(c.body) > maxQueuedBytes:
		return fsm.Errorf(fsm.CodeOverloaded, "%d commands are awaiting a response", p.open)
	case repeat == RequestID{}:
		c.seq = p.window.take()
	case repeat.Boot != p.self.Boot || !p.window.open(repeat.Seq):
		return p.uncertain(repeat.Seq, "the request ID is too old to retry")
	default:
		c.seq, c.maybeSent = repeat.Seq, true
	}
	p.open++
	p.bytes += len(c.body)
	p.queue = append(p.queue, c)
	p.notify()
	return nil
}

func (p *Proposer) notify() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *Proposer) uncertain(seq uint64, format string, args ...any) error {
	err := fsm.Errorf(fsm.CodeUncertain, format, args...)
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		e.Detail = RequestID{p.self.Boot, seq}
	}
	return err
}

// abandon takes back a command whose caller's ctx has ended. Never sent means
// surely not applied; else nobody knows, and its request ID stays open for a
// while so that a repeat is recognized.
func (p *Proposer) abandon(ctx context.Context, c *command) (*fsm.Result, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.state == completed {
		r := <-c.reply
		return r.result, r.err
	}
	unsent := c.state == queued && !c.maybeSent
	p.close(c, abandoned)
	if unsent {
		p.window.finish(c.seq)
		why := "no leader accepted the command"
		if p.lead.Leader() == "" {
			why = "no leader is known; the command was not sent"
		}
		return nil, consensus.Canceled(ctx, why)
	}
	p.retained = append(p.retained, retainedID{c.seq, p.clock.Boot() + requestIDLifetime})
	return nil, &consensus.ContextError{Err: p.uncertain(c.seq, "no response; the command may have been applied"), Cause: context.Cause(ctx)}
}

// close counts c as no longer open; p.mu is held.
func (p *Proposer) close(c *command, s commandState) {
	p.open--
	p.bytes -= len(c.body)
	c.state = s
}

// complete hands a caller its reply; p.mu is held.
func (p *Proposer) complete(c *command, r commandReply) {
	if c.state == completed || c.state == abandoned {
		return // its ID is held, whatever came of it
	}
	p.close(c, completed)
	if errors.Is(r.err, fsm.ErrUncertain) {
		p.retained = append(p.retained, retainedID{c.seq, p.clock.Boot() + requestIDLifetime})
	} else {
		p.window.finish(c.seq)
	}
	c.reply <- r
}

// lowWater lets go of request IDs that were held long enough and returns the
// mark: every command below it has been answered; p.mu is held.
func (p *Proposer) lowWater() uint64 {
	now := p.clock.Boot()
	for len(p.retained) > 0 && (p.retained[0].until <= now || p.window.size() > maxWindow) {
		p.window.finish(p.retained[0].seq)
		p.retained = p.retained[1:]
	}
	return p.window.low
}

// take removes commands from the queue, up to n of them and about size bytes;
// p.mu is held.
func (p *Proposer) take(n, size int) []*command {
	var taken []*command
	i := 0
	for ; i < len(p.queue) && len(taken) < n; i++ {
		c := p.queue[i]
		if c.state != queued {
			continue // abandoned
		}
		if size -= commandSize(c); size < 0 && len(taken) > 0 {
			break
		} else if size < 0 {
			return nil // not even one: leave it for a fuller try
		}
		c.state = inFlight
		taken = append(taken, c)
	}
	p.queue = p.queue[i:]
	if len(p.queue) == 0 {
		p.queue = nil
	}
	return taken
}

// requeue queues commands that were not answered, before all others. sent tells
// that they may have got into a log; p.mu is held.
func (p *Proposer) requeue(commands []*command, sent bool) {
	var again []*command
	for _, c := range commands {
		if c.state == inFlight {
			c.state = queued
			c.maybeSent = c.maybeSent || sent
			again = append(again, c)
		}
	}
	p.queue = append(again, p.queue...)
}

// backOff keeps from hammering a leader that is not there; p.mu is held.
func (p *Proposer) backOff() {
	p.retryAt = p.clock.Boot() + consensus.Backoff(p.failures)
	p.failures++
}

// Run sends what is queued until ctx ends.
func (p *Proposer) Run(ctx context.Context) error {
	p.wg.Go(func() { p.leaderCtx.Watch(ctx) })
	defer p.stop()
	timer := p.clock.NewTimer()
	defer timer.Stop()
	for ctx.Err() == nil {
		changed := p.lead.Changed()
		if term, ok := p.lead.Serving(); ok {
			if e := p.nextEntry(term); e != nil {
				p.commit(ctx, e)
				continue
			}
		} else {
			if _, leads := p.lead.Leading(); !leads {
				p.rejectProposals()
			}
			p.forward(ctx)
		}
		p.mu.Lock()
		if p.retryAt > p.clock.Boot() {
			timer.SetAt(p.retryAt)
		} else {
			timer.Stop()
		}
		p.mu.Unlock()
		select {
		case <-p.wake:
		case <-timer.C():
		case <-changed:
			p.mu.Lock()
			p.retryAt, p.failures = 0, 0
			p.mu.Unlock()
		case <-ctx.Done():
		}
	}
	return nil
}

// stop answers everybody.
func (p *Proposer) stop() {
	p.rejectProposals()
	p.mu.Lock()
	p.stopped = true
	p.mu.Unlock()
	p.wg.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.queue {
		if c.state != queued {
			continue
		}
		if c.maybeSent {
			p.complete(c, commandReply{err: p.uncertain(c.seq, "the node stopped; the command may have been applied")})
		} else {
			p.complete(c, commandReply{err: fsm.Errorf(fsm.CodeClosing, "the node has stopped; the command was not sent")})
		}
	}
	p.queue = nil
}

// window is the set of request IDs in use: all of [low, next) but those that
// are finished.
type window struct {
	low, next uint64
	finished  map[uint64]struct{}
}

func (w *window) take() uint64 {
	w.next++
	return w.next - 1
}

// open tells whether the ID is in use.
func (w *window) open(seq uint64) bool {
	_, done := w.finished[seq]
	return seq >= w.low && seq < w.next && !done
}

func (w *window) finish(seq uint64) {
	if !w.open(seq) {
		return
	}
	if seq != w.low {
		if w.finished == nil {
			w.finished = map[uint64]struct{}{}
		}
		w.finished[seq] = struct{}{}
		return
	}
	for w.low++; w.low < w.next; w.low++ {
		if _, ok := w.finished[w.low]; !ok {
			return
		}
		delete(w.finished, w.low)
	}
}

func (w *window) size() uint64 { return w.next - w.low }

// responseFailpoint is the step before the answer to a command of this node's own.
func responseFailpoint(op fsm.Op) (failpoint.Name, bool) {
	switch op.(type) {
	case *fsm.Acquire:
		return failpoint.GrantAnswer, true
	case *fsm.Release:
		return failpoint.ReleaseAnswer, true
	}
	return "", false
}
