package propose

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/clock"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/latency"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

const (
	// maxQueued and maxQueuedBytes limit this node's commands that await a response. Further
	// commands are refused with fsm.ErrOverloaded.
	maxQueued      = 16 << 10
	maxQueuedBytes = 64 << 20
	// queueReserve is extra room for commands that free resources, so that a full queue does
	// not block the commands that would relieve it.
	queueReserve      = 2 << 10
	queueReserveBytes = 4 << 20
	// requestIDLifetime is how long the request ID of a command with an uncertain outcome
	// stays open, so that a retry is recognized.
	requestIDLifetime = time.Minute
	// maxWindow limits the range of request IDs above the low-water mark, and with it the
	// results that the replicated state remembers for this node.
	maxWindow = 32 << 10
)

// Func is the type of Proposer.Propose.
type Func func(ctx context.Context, op fsm.Op, opts ...Option) (*fsm.Result, error)

// Option configures one call to Propose.
type Option func(*proposeOptions)

type proposeOptions struct {
	key     string
	hash    []byte
	request RequestID
	client  bool
}

func optionsOf(opts []Option) (o proposeOptions) {
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// WithClientRole charges a command to the API role client.
func WithClientRole() Option {
	return func(o *proposeOptions) { o.client = true }
}

// WithIdempotency makes the replicated state remember the result under key for ten minutes. A
// retry through any node gets the first result, and a retry with a different hash is refused.
func WithIdempotency(key string, hash []byte) Option {
	return func(o *proposeOptions) { o.key, o.hash = key, hash }
}

// RequestID identifies a command of this node. It is the Detail of an fsm.ErrUncertain.
type RequestID struct {
	Boot uint64 `json:"boot"`
	Seq  uint64 `json:"seq"`
}

// WithRequest retries a command under the ID of an attempt that failed with fsm.ErrUncertain.
// The command must be the same. It is applied at most once, and if it was already applied, the
// first result is returned. IDs are kept for a minute.
func WithRequest(id RequestID) Option {
	return func(o *proposeOptions) { o.request = id }
}

// Proposer gets commands into the log. Each command has a request ID (boot, sequence) and is
// resent under that ID until it has a result or its caller's context is done. It is therefore
// applied at most once, even if leaders change or responses are lost.
//
// On the leader, all waiting commands go into one log entry, with one entry in flight. On
// other nodes they go into one request to the leader, with two requests in flight. There is no
// goroutine per command.
type Proposer struct {
	self      protocol.Self
	lead      protocol.Leadership
	call      protocol.Caller
	machine   *fsm.Machine
	clock     clock.Clock
	log       *slog.Logger
	timeout   time.Duration // for a request to the leader
	latency   *latency.Meter
	leaderCtx *protocol.LeaderContext
	limit     int    // maxQueued, or less in tests
	oldest    uint32 // the oldest state version at which the node serves
	hooks     *failpoint.Hooks
	// Upgrade, if set, may raise the state version for a valid command that needs a newer one.
	// A refusal is the command's result, and the command is not sent.
	Upgrade func(context.Context, *fsm.Command) (refusal *fsm.Result, err error)
	wake    chan struct{} // capacity 1; wakes Run

	mu       sync.Mutex
	queue    []*command // waiting to be sent, in order
	open     int        // number of this node's commands without a result
	bytes    int
	window   window
	retained []retainedID
	peers    peerQueue
	group    groupCommit
	forwards int           // requests to the leader in flight
	recent   int           // size of the last batch, or more while a larger one is recent
	retryAt  time.Duration // earliest next attempt after a failure
	failures int           // consecutive
	stopped  bool
	wg       sync.WaitGroup
}

// commandState is where a command is.
type commandState uint8

const (
	queued commandState = iota
	inFlight
	completed
	abandoned // the caller's context is done
)

// command is one command of this node. Proposer.mu guards its fields, except for body, which
// is immutable.
type command struct {
	seq   uint64
	body  []byte // serialized fsm.Command without its sequence number
	needs uint32 // state version
	state commandState
	// fromClient means that the API role client has asked for the command.
	fromClient bool
	// maybeSent means that the command may be in some leader's log.
	maybeSent bool
	reply     chan commandReply // capacity 1
}

type commandReply struct {
	result *fsm.Result
	err    error
}

// retainedID is a request ID that is kept open for a retry.
type retainedID struct {
	seq   uint64
	until time.Duration
}

// New returns a Proposer. It sends nothing until Run is called.
func New(cfg protocol.Config) *Proposer {
	return &Proposer{
		self:      cfg.Self,
		lead:      cfg.Raft,
		call:      cfg.Peers,
		machine:   cfg.Machine,
		clock:     cmp.Or(cfg.StampClock, cfg.Clock),
		log:       cfg.Log,
		timeout:   max(2*time.Second, 4*cfg.Timing.RaftTimeout),
		latency:   cfg.Latency,
		leaderCtx: protocol.NewLeaderContext(cfg.Raft),
		limit:     maxQueued,
		oldest:    cfg.OldestVersion,
		hooks:     cfg.Hooks,
		wake:      make(chan struct{}, 1),
		window:    window{low: 1, next: 1},
	}
}

// Propose commits op and returns its result once the local replica has applied it.
func (p *Proposer) Propose(ctx context.Context, op fsm.Op, opts ...Option) (*fsm.Result, error) {
	o := optionsOf(opts)
	c, err := p.prepare(ctx, op, o)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	err = p.enqueue(c, o.request, freesResources(op))
	p.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return p.await(ctx, op, c)
}

// ProposeAll is Propose for several independent commands, which it queues together so that they
// can share a log entry. It calls done for each before it returns. Of the options, only
// WithClientRole applies.
func (p *Proposer) ProposeAll(ctx context.Context, ops []fsm.Op, done func(int, *fsm.Result, error), opts ...Option) {
	o := proposeOptions{client: optionsOf(opts).client}
	commands, errs := make([]*command, len(ops)), make([]error, len(ops))
	for i, op := range ops {
		commands[i], errs[i] = p.prepare(ctx, op, o)
	}
	p.mu.Lock()
	for i, op := range ops {
		if errs[i] == nil {
			errs[i] = p.enqueue(commands[i], RequestID{}, freesResources(op))
		}
	}
	p.mu.Unlock()
	for i, op := range slices.Backward(ops) { // once the last has its result, the others need no wait
		var result *fsm.Result
		if errs[i] == nil {
			result, errs[i] = p.await(ctx, op, commands[i])
		}
		done(i, result, errs[i])
	}
}

// prepare checks and encodes op.
func (p *Proposer) prepare(ctx context.Context, op fsm.Op, o proposeOptions) (*command, error) {
	// A command that is newer than the cluster's state version must not enter the log: members
	// that cannot apply it would halt.
	cmd := fsm.NewCommand(op)
	cmd.IdempotencyKey, cmd.IdempotencyHash, cmd.ClientRole = o.key, o.hash, o.client
	needs := fsm.CommandNeeds(cmd)
	if needs > 1 { // an empty replica does not know the cluster's version
		if err := p.machine.Wait(ctx, 1); err != nil {
			if ctx.Err() == nil {
				return nil, fsm.Errorf(fsm.CodeNotReady, "the local replica is empty: %v", err)
			}
			return nil, protocol.Canceled(ctx, "the command was not sent: the local replica is empty")
		}
	}
	// Below the oldest version, the state would accept a second worker of the same name.
	awaitsOldest := cmd.GetCreateWorker() != nil && p.version() < p.oldest
	if (needs > p.version() || awaitsOldest) && p.Upgrade != nil {
		if err := fsm.CheckCommand(cmd, min(needs, fsm.Version)); err != nil {
			return nil, err
		}
		refusal, err := p.Upgrade(ctx, cmd)
		if err != nil {
			return nil, err
		}
		if refusal != nil {
			c := &command{state: completed, reply: make(chan commandReply, 1)}
			c.reply <- commandReply{result: refusal}
			return c, nil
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
		return nil, protocol.Canceled(ctx, "the command was not sent")
	}
	return &command{body: body, needs: needs, fromClient: cmd.ClientRole, reply: make(chan commandReply, 1)}, nil
}

// await returns the result of c, which is queued.
func (p *Proposer) await(ctx context.Context, op fsm.Op, c *command) (*fsm.Result, error) {
	select {
	case r := <-c.reply:
		if name, ok := responseFailpoint(op); ok && failpoint.Hit(p.hooks, name) != nil {
			return nil, p.uncertain(c.seq, "the response was dropped")
		}
		return r.result, r.err
	case <-ctx.Done():
		return p.abandon(ctx, c)
	}
}

// version returns the newest state version that may be proposed, according to the local
// replica. For an empty replica that is 1, which every binary supports.
func (p *Proposer) version() uint32 { return max(1, p.machine.View().Cluster().Version) }

// freesResources reports whether op frees a lease, a place in a wait queue or a session.
func freesResources(op fsm.Op) bool {
	switch op.(type) {
	case *fsm.Release, *fsm.CancelWait, *fsm.CloseSession:
		return true
	}
	return false
}

// enqueue adds c to the queue. p.mu must be held.
func (p *Proposer) enqueue(c *command, repeat RequestID, reserved bool) error {
	room, bytes := p.limit, maxQueuedBytes
	if c.fromClient { // leave room for the node's own work
		room, bytes = room/2, bytes/4
	}
	if reserved {
		room, bytes = room+queueReserve, bytes+queueReserveBytes
	}
	switch {
	case c.state == completed: // refused by prepare
		return nil
	case p.stopped:
		return fsm.Errorf(fsm.CodeClosing, "the node has stopped")
	case p.open >= room || p.bytes+len(c.body) > bytes:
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
	if p.group.arrived(1) {
		syncutil.Notify(p.wake)
	}
	return nil
}

func (p *Proposer) uncertain(seq uint64, format string, args ...any) error {
	err := fsm.Errorf(fsm.CodeUncertain, format, args...)
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		e.Detail = RequestID{p.self.Boot, seq}
	}
	return err
}

// abandon withdraws a command whose caller's context is done. A command that was never sent is
// definitely not applied. Otherwise the outcome is uncertain, and the request ID stays open
// for a while so that a retry is recognized.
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
		return nil, protocol.Canceled(ctx, why)
	}
	p.retain(c)
	return nil, &protocol.ContextError{Err: p.uncertain(c.seq, "no response; the command may have been applied"), Cause: context.Cause(ctx)}
}

// retain keeps the request ID of an uncertain command open for a retry, and with it all later
// results in the replicated state. The API never retries by request ID, so a client that lets its
// requests time out cannot cause that. p.mu must be held.
func (p *Proposer) retain(c *command) {
	if c.fromClient {
		p.window.finish(c.seq)
		return
	}
	p.retained = append(p.retained, retainedID{c.seq, p.clock.Boot() + requestIDLifetime})
}

// close removes c from the count of open commands. p.mu must be held.
func (p *Proposer) close(c *command, s commandState) {
	p.open--
	p.bytes -= len(c.body)
	c.state = s
}

// complete delivers r to the command's caller. p.mu must be held.
func (p *Proposer) complete(c *command, r commandReply) {
	if c.state == completed || c.state == abandoned {
		return // already completed, or abandoned with its ID retained
	}
	p.close(c, completed)
	if errors.Is(r.err, fsm.ErrUncertain) {
		p.retain(c)
	} else {
		p.window.finish(c.seq)
	}
	c.reply <- r
}

// lowWater releases the request IDs that have been retained long enough, and returns the
// low-water mark: no command below it will be retried. p.mu must be held.
func (p *Proposer) lowWater() uint64 {
	now := p.clock.Boot()
	for len(p.retained) > 0 && (p.retained[0].until <= now || p.window.size() > maxWindow) {
		p.window.finish(p.retained[0].seq)
		p.retained = p.retained[1:]
	}
	return p.window.low
}

// take removes up to n commands, of at most size bytes in total, from the queue. p.mu must be
// held.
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
			return nil // not even one fits; leave it for the next batch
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

// requeue puts commands without a result back at the front of the queue. sent means that they
// may have reached a log. p.mu must be held.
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

// backOff delays the next attempt after a failure. p.mu must be held.
func (p *Proposer) backOff() {
	p.retryAt = p.clock.Boot() + protocol.Backoff(p.failures)
	p.failures++
}

// Run commits or forwards the queued commands until ctx is done.
func (p *Proposer) Run(ctx context.Context) error {
	p.wg.Go(func() { p.leaderCtx.Watch(ctx) })
	defer p.stop()
	timer := p.clock.NewTimer()
	defer timer.Stop()
	for ctx.Err() == nil {
		p.awaitGroup(ctx, timer)
		p.yield()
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

// awaitGroup waits while p.group delays the next batch.
func (p *Proposer) awaitGroup(ctx context.Context, timer *clock.Timer) {
	for ctx.Err() == nil {
		p.mu.Lock()
		until, ok := p.group.delay(p.clock.Boot())
		p.mu.Unlock()
		if !ok {
			return
		}
		timer.SetAt(until)
		select {
		case <-p.wake:
		case <-timer.C():
		case <-ctx.Done():
		}
	}
}

// yield lets callers that are ready to run queue their commands, if recent batches had several.
// Otherwise the first caller to wake from one batch gets the next to itself, and the others
// wait for another round. It takes no time if no other goroutine is ready.
func (p *Proposer) yield() {
	p.mu.Lock()
	busy := p.recent > 1 && p.forwards < maxForwards
	p.mu.Unlock()
	if busy {
		runtime.Gosched()
	}
}

// stop fails all waiting commands and proposals.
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

// responseFailpoint returns the failpoint, if any, that precedes the response to a local
// command.
func responseFailpoint(op fsm.Op) (failpoint.Name, bool) {
	switch op.(type) {
	case *fsm.Acquire:
		return failpoint.GrantAnswer, true
	case *fsm.Release:
		return failpoint.ReleaseAnswer, true
	}
	return "", false
}
