package propose

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/internal/failpoint"
	"github.com/miwnode/miwnode/internal/lease/protocol"
	"github.com/miwnode/miwnode/internal/pb/nodepb"
	"github.com/miwnode/miwnode/transport"
)

const (
	// maxEntryCommands and maxEntryBytes limit one log entry. The byte limit leaves room for
	// the timestamp.
	maxEntryCommands = 8192
	maxEntryBytes    = fsm.MaxBatchBytes - 64
	// maxForwardCommands and maxForwardBytes limit one request to the leader. Any single
	// command fits.
	maxForwardCommands = 4096
	maxForwardBytes    = 2 << 20
	// maxForwards limits the requests in flight: the second fills while the first is being
	// committed.
	maxForwards = 2
	// maxPeerBytes limits the proposals of other nodes that are queued at the leader.
	maxPeerBytes = 64 << 20
)

// Field numbers of Batch, Proposal and Command, which this file encodes directly.
const (
	batchProposals   = 1
	proposalNode     = 1
	proposalBoot     = 2
	proposalLowWater = 3
	proposalCommands = 4
	proposalVersion  = 5
	commandSeq       = 1
)

// commandSize returns the encoded size of a command in a proposal.
func commandSize(c *command) int {
	return 1 + protowire.SizeBytes(1+protowire.SizeVarint(c.seq)+len(c.body))
}

// proposalOverhead returns an upper bound on the size of a proposal without its commands.
func (p *Proposer) proposalOverhead() int { return len(p.self.NodeID) + 64 }

// appendProposal appends a batch with one proposal by this node that holds the commands. The
// proposal's version is the one that the commands need, not the newest that this binary or its
// replica supports, because older members halt on a version they do not know. p.mu must be
// held.
func (p *Proposer) appendProposal(dst []byte, commands []*command) []byte {
	version := uint32(1)
	for _, c := range commands {
		version = max(version, c.needs)
	}
	lowWater := p.lowWater()
	size := 1 + protowire.SizeBytes(len(p.self.NodeID)) +
		1 + protowire.SizeVarint(p.self.Boot) + 1 + protowire.SizeVarint(lowWater) + 1 + protowire.SizeVarint(uint64(version))
	for _, c := range commands {
		size += commandSize(c)
	}
	dst = slices.Grow(dst, size+16)
	dst = protowire.AppendTag(dst, batchProposals, protowire.BytesType)
	dst = protowire.AppendVarint(dst, uint64(size))
	dst = protowire.AppendTag(dst, proposalNode, protowire.BytesType)
	dst = protowire.AppendString(dst, p.self.NodeID)
	for _, f := range [...]struct {
		n protowire.Number
		v uint64
	}{{proposalBoot, p.self.Boot}, {proposalLowWater, lowWater}} {
		dst = protowire.AppendTag(dst, f.n, protowire.VarintType)
		dst = protowire.AppendVarint(dst, f.v)
	}
	for _, c := range commands {
		dst = protowire.AppendTag(dst, proposalCommands, protowire.BytesType)
		dst = protowire.AppendVarint(dst, uint64(1+protowire.SizeVarint(c.seq)+len(c.body)))
		dst = protowire.AppendTag(dst, commandSeq, protowire.VarintType)
		dst = protowire.AppendVarint(dst, c.seq)
		dst = append(dst, c.body...)
	}
	dst = protowire.AppendTag(dst, proposalVersion, protowire.VarintType)
	return protowire.AppendVarint(dst, uint64(version))
}

// checkProposal checks that batch is exactly one proposal of n commands, made by its sender,
// and returns the state version that it needs. Request IDs belong to one boot of a node, so a
// peer that could use another's IDs could fix the results of that node's future commands. The
// commands themselves are not inspected: the peer has checked them, and each is checked again
// when it is applied.
func checkProposal(batch []byte, n uint32, from protocol.Sender) (needs uint32, err error) {
	bad := fsm.Errorf(fsm.CodeInvalidArgument, "batch is not a single proposal of %d commands", n)
	num, typ, tag := protowire.ConsumeTag(batch)
	if tag < 0 || num != batchProposals || typ != protowire.BytesType {
		return 0, bad
	}
	inner, size := protowire.ConsumeBytes(batch[tag:])
	if size < 0 || tag+size != len(batch) {
		return 0, bad
	}
	var by protocol.Sender
	count := uint32(0)
	for len(inner) > 0 {
		num, _, size := protowire.ConsumeField(inner)
		if size < 0 || num < proposalNode || num > proposalVersion {
			return 0, bad
		}
		_, _, tag := protowire.ConsumeTag(inner)
		// If a field is repeated, the last value wins, as in protobuf decoding.
		switch num {
		case proposalNode:
			node, size := protowire.ConsumeString(inner[tag:])
			if size < 0 {
				return 0, bad
			}
			by.NodeID = node
		case proposalBoot:
			boot, size := protowire.ConsumeVarint(inner[tag:])
			if size < 0 {
				return 0, bad
			}
			by.Boot = boot
		case proposalVersion:
			version, size := protowire.ConsumeVarint(inner[tag:])
			if size < 0 {
				return 0, bad
			}
			needs = uint32(version)
		case proposalCommands:
			count++
		}
		inner = inner[size:]
	}
	switch {
	case count != n || n == 0:
		return 0, bad
	case by != from:
		return 0, fsm.Errorf(fsm.CodePermissionDenied, "boot %d of node %s cannot propose on behalf of boot %d of node %s", from.Boot, from.NodeID, by.Boot, by.NodeID)
	}
	return needs, nil
}

// peerQueue holds the proposals that wait at the leader.
type peerQueue struct {
	list  []*queuedProposal
	bytes int
}

// queuedProposal is another node's proposal, or one from CommitAsLeader.
type queuedProposal struct {
	batch []byte
	n     int
	term  uint64 // the only term in which it may be committed; 0 means any
	needs uint32 // state version
	reply chan proposalReply
}

type proposalReply struct {
	revision uint64
	results  []*fsm.Result
	err      error
}

// remove removes c from the queue. It reports false if c has already left it.
func (q *peerQueue) remove(c *queuedProposal) bool {
	i := slices.Index(q.list, c)
	if i < 0 {
		return false
	}
	q.list = slices.Delete(q.list, i, i+1)
	q.bytes -= len(c.batch)
	return true
}

// submit queues c and waits for its result.
func (p *Proposer) submit(ctx context.Context, c *queuedProposal) (proposalReply, error) {
	p.mu.Lock()
	switch {
	case p.stopped:
		p.mu.Unlock()
		return proposalReply{}, fsm.Errorf(fsm.CodeClosing, "the node has stopped")
	case c.term == 0 && p.peers.bytes+len(c.batch) > maxPeerBytes:
		p.mu.Unlock()
		return proposalReply{}, fsm.Errorf(fsm.CodeOverloaded, "too many commands are queued at the leader")
	}
	p.peers.list = append(p.peers.list, c)
	p.peers.bytes += len(c.batch)
	if p.group.arrived(c.n) {
		syncutil.Notify(p.wake)
	}
	p.mu.Unlock()
	select {
	case r := <-c.reply:
		return r, r.err
	case <-ctx.Done():
	}
	p.mu.Lock()
	waited := p.peers.remove(c)
	p.mu.Unlock()
	if waited {
		return proposalReply{}, protocol.Canceled(ctx, "the commands were not proposed")
	}
	select {
	case r := <-c.reply:
		return r, r.err
	default:
		return proposalReply{}, fsm.Errorf(fsm.CodeUncertain, "the commands may have been applied")
	}
}

// Handle commits another node's commands on the leader. A leader that has not yet applied its
// barrier queues them until it has.
func (p *Proposer) Handle(ctx context.Context, from protocol.Sender, q *nodepb.ProposeRequest) (*nodepb.ProposeReply, error) {
	if len(q.Batch) > maxEntryBytes {
		return nil, fsm.Errorf(fsm.CodeInvalidArgument, "proposal has %d bytes; the limit is %d", len(q.Batch), maxEntryBytes)
	}
	needs, err := checkProposal(q.Batch, q.Commands, from)
	if err != nil {
		return nil, err
	}
	if _, ok := p.lead.Leading(); !ok {
		return nil, protocol.NotLeaderError()
	}
	r, err := p.submit(ctx, &queuedProposal{batch: q.Batch, n: int(q.Commands), needs: needs, reply: make(chan proposalReply, 1)})
	if err != nil {
		return nil, err
	}
	return &nodepb.ProposeReply{Revision: r.revision, Results: r.results}, nil
}

// CommitAsLeader commits the leader's own commands in one entry, and only in the given term.
// They have no request IDs: each is refused if it comes too late, so a retry is harmless.
func (p *Proposer) CommitAsLeader(ctx context.Context, term uint64, ops ...fsm.Op) ([]*fsm.Result, error) {
	proposal := &fsm.Proposal{NodeId: p.self.NodeID, Boot: p.self.Boot}
	for _, op := range ops {
		proposal.Commands = append(proposal.Commands, fsm.NewCommand(op))
	}
	batch, err := fsm.EncodeBatch(&fsm.Batch{Proposals: []*fsm.Proposal{proposal}})
	if err != nil {
		return nil, err
	}
	r, err := p.submit(ctx, &queuedProposal{batch: batch, n: len(ops), term: term, reply: make(chan proposalReply, 1)})
	if err != nil {
		return nil, err
	}
	return r.results, nil
}

// rejectProposals fails the queued proposals because this node is not the leader.
func (p *Proposer) rejectProposals() {
	p.mu.Lock()
	list := p.peers.list
	p.peers = peerQueue{}
	p.mu.Unlock()
	for _, c := range list {
		c.reply <- proposalReply{err: protocol.NotLeaderError()}
	}
}

// entry is a log entry that is being committed.
type entry struct {
	data      []byte
	proposals []*queuedProposal
	own       []*command
	commands  int // in proposals and own
}

// nextEntry builds an entry from the waiting commands, or returns nil if there are none or a
// backoff is in effect. It does not wait for more: commands that arrive while one entry is
// being committed go into the next.
func (p *Proposer) nextEntry(term uint64) *entry {
	version := p.version()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.retryAt > p.clock.Boot() {
		return nil
	}
	e := &entry{}
	commands, size := 0, 0
	for len(p.peers.list) > 0 {
		c := p.peers.list[0]
		late := c.term != 0 && c.term != term
		tooManyBytes := size+len(c.batch) > maxEntryBytes
		tooManyCommands := commands > 0 && commands+c.n > maxEntryCommands
		if !late && (tooManyBytes || tooManyCommands) {
			break
		}
		p.peers.list[0] = nil
		p.peers.list = p.peers.list[1:]
		p.peers.bytes -= len(c.batch)
		if late {
			c.reply <- proposalReply{err: protocol.NotLeaderError()}
			continue
		}
		if c.needs > version {
			c.reply <- proposalReply{err: fsm.Errorf(fsm.CodeNotReady, "the cluster is at state version %d, the proposal needs %d", version, c.needs)}
			continue
		}
		e.proposals = append(e.proposals, c)
		commands += c.n
		size += len(c.batch)
	}
	if room := maxEntryBytes - size - p.proposalOverhead(); room > 0 && commands < maxEntryCommands {
		e.own = p.take(maxEntryCommands-commands, room)
	}
	if len(e.proposals) == 0 && len(e.own) == 0 {
		return nil
	}
	for _, c := range e.own {
		size += commandSize(c)
	}
	e.commands = commands + len(e.own)
	e.data = make([]byte, 0, size+p.proposalOverhead()+16)
	for _, c := range e.proposals {
		e.data = append(e.data, c.batch...)
	}
	if len(e.own) > 0 {
		e.data = p.appendProposal(e.data, e.own)
	}
	e.data = fsm.AppendStamp(e.data, p.clock.Wall().UnixNano())
	return e
}

// commit proposes e and delivers the results.
func (p *Proposer) commit(ctx context.Context, e *entry) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(p.leaderCtx.Context(), func() { cancel(protocol.ErrNewLeader) })()
	defer cancel(nil)
	sent := p.clock.Boot()
	out, err := p.apply(ctx, e.data)
	if err == nil && out.Err != nil {
		err = fsm.Errorf(fsm.CodeUncertain, "this node has halted: %v", out.Err)
	}
	want := len(e.proposals)
	if len(e.own) > 0 {
		want++
	}
	if err == nil && len(out.Proposals) != want {
		err = fsm.Errorf(fsm.CodeUncertain, "entry with %d proposals produced %d outcomes", want, len(out.Proposals))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, c := range e.proposals {
		if err != nil {
			c.reply <- proposalReply{err: err}
			continue
		}
		c.reply <- proposalReply{revision: out.Revision, results: out.Proposals[i].Results}
	}
	if err != nil {
		p.requeue(e.own, !errors.Is(err, fsm.ErrNoQuorum))
		p.backOff()
		return
	}
	p.failures = 0
	p.group.completed(e.commands, sent, p.clock.Boot())
	if len(e.own) > 0 {
		p.deliver(e.own, out.Proposals[len(e.proposals)].Results)
	}
}

// apply proposes an entry and waits for its outcome.
func (p *Proposer) apply(ctx context.Context, data []byte) (*fsm.Outcome, error) {
	if err := failpoint.Hit(p.hooks, failpoint.CommandsPropose); err != nil {
		return nil, fsm.Errorf(fsm.CodeNoQuorum, "not proposed: %v", err)
	}
	out, err := p.lead.Apply(ctx, data)
	if err == nil && failpoint.Hit(p.hooks, failpoint.CommandsCommitted) != nil {
		return nil, fsm.Errorf(fsm.CodeUncertain, "committed, but the response was dropped")
	}
	return out, err
}

// deliver completes commands with their results. p.mu must be held.
func (p *Proposer) deliver(commands []*command, results []*fsm.Result) {
	p.recent = max(len(commands), p.recent/2)
	for i, c := range commands {
		p.complete(c, commandReply{result: results[i]})
	}
}

// forward sends the queued commands to the leader, if one is known.
func (p *Proposer) forward(ctx context.Context) {
	leader := p.lead.Leader()
	if leader == "" || leader == p.self.NodeID {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.retryAt > p.clock.Boot() {
		return
	}
	for p.forwards < maxForwards {
		commands := p.take(maxForwardCommands, maxForwardBytes)
		if len(commands) == 0 {
			return
		}
		q := &nodepb.ProposeRequest{Batch: p.appendProposal(nil, commands), Commands: uint32(len(commands))}
		p.forwards++
		p.wg.Go(func() { p.send(ctx, leader, q, commands) })
	}
}

// send sends one request to the leader and delivers the results.
func (p *Proposer) send(ctx context.Context, leader string, q *nodepb.ProposeRequest, commands []*command) {
	cctx, cancel := context.WithTimeoutCause(p.leaderCtx.Context(), p.timeout+2*p.latency.Extra(), protocol.ErrSlowLeader)
	var reply nodepb.ProposeReply
	sent, cluster := p.clock.Boot(), p.machine.View().Cluster().ID
	err := p.call.Call(cctx, leader, protocol.MethodPropose, q, &reply)
	// If this side gave up, the cause (such as the node stopping) can look like a refusal by
	// the leader, but it implies nothing about the request's outcome.
	gaveUp := cctx.Err() != nil && !errors.Is(err, transport.ErrNotSent)
	cancel()
	if err == nil && len(reply.Results) != len(commands) {
		err = fsm.Errorf(fsm.CodeUncertain, "got %d results for %d commands", len(reply.Results), len(commands))
	}
	p.mu.Lock()
	p.forwards--
	switch {
	case err == nil:
		p.failures = 0
	case errors.Is(err, fsm.ErrInvalidArgument), errors.Is(err, fsm.ErrPermissionDenied):
		for _, c := range commands {
			p.complete(c, commandReply{err: err})
		}
	default:
		p.log.Debug("forwarding commands failed; retrying", "leader", leader, "count", len(commands), "error", err)
		p.requeue(commands, gaveUp || !definitelyNotApplied(err))
		if p.lead.Leader() == leader { // a new leader gets them at once
			p.backOff()
		}
	}
	p.mu.Unlock()
	syncutil.Notify(p.wake)
	if err != nil {
		return
	}
	// Wait, so that a caller sees its own write in the local replica when its call returns.
	err = p.machine.Wait(ctx, reply.Revision)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		for _, c := range commands {
			p.complete(c, commandReply{err: p.uncertain(c.seq, "applied, but not yet by the local replica: %v", err)})
		}
		return
	}
	if now := p.machine.View().Cluster(); now.ID != cluster && now.Generation > 1 {
		// A recovery has passed the revision, and may have lost the entry.
		p.requeue(commands, true)
		syncutil.Notify(p.wake)
		return
	}
	p.group.completed(len(commands), sent, p.clock.Boot())
	p.deliver(commands, reply.Results)
}

// definitelyNotApplied reports whether err guarantees that no part of the request has reached
// or will reach a log.
func definitelyNotApplied(err error) bool {
	if errors.Is(err, transport.ErrNotSent) {
		return true
	}
	switch fsm.CodeOf(err) {
	case fsm.CodeNotReady, fsm.CodeNoQuorum, fsm.CodeOverloaded, fsm.CodeClosing:
		return true
	}
	return false
}
