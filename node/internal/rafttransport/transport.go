package rafttransport

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Transport is raft's transport. It notes how far each peer's log is known to agree
// with ours, and tells a peer of a new commit index as soon as there is one:
// raft itself tells with the next entry or after the commit timeout. It holds
// an acknowledgement back until what it covers is durable here, see logWriter.
//
// What it knows belongs to one term. A peer that acknowledged entry n under
// our former leadership may have lost it to another leader since, and a
// follower commits all it has up to the index it is told: a nudge with
// remembered state would have it commit a wrong suffix.
type Transport struct {
	*raft.NetworkTransport
	id      string
	durable func(index uint64, stopped <-chan struct{}) error
	closing chan struct{} // raft is to stop
	close   sync.Once
	wake    chan struct{} // one slot
	// former has it keep what belongs to an earlier term, for Defects.FormerNudge only.
	former bool
	// fastPath is testhook.Hooks.HeartbeatFastPath.
	fastPath bool
	inbox    *raftInbox
	calls    <-chan raft.RPC // to this node
	// space is the least time between an answer of a peer and the next heartbeat to it.
	space time.Duration
	// Resigned is the term in which this node has stopped sending as leader.
	Resigned atomic.Uint64

	mu      sync.Mutex
	raft    termSource
	term    uint64 // whose acks are in known
	known   map[raft.ServerID]*peer
	contact map[raft.ServerID]*contact // any term
	holds   map[raft.ServerID]logHold
}

// contact is how a peer has answered raft's calls.
type contact struct {
	answered time.Time     // last; zero = never
	failed   time.Time     // last failure since the last answer; zero = none
	flying   int           // calls under way
	since    time.Time     // when the first of them began, or the last answer came meanwhile
	urgent   int           // transfers of leadership to it under way: nothing is held
	lost     bool          // the last heartbeat failed, and nothing was answered since
	slow     bool          // its last heartbeat response said that its disk is slow
	back     chan struct{} // closed at the next answer; nil if nobody waits for it
}

// raftMaxPool is the number of idle connections that raft keeps to each peer.
const raftMaxPool = 3

// commitPoll is how often an append to a learner checks whether it may be sent.
const commitPoll = 5 * time.Millisecond

// reignLook is how often an append that waits for a lost peer looks whether it
// is still to be made.
const reignLook = 2 * time.Second

// failureMemory is for how many limits a failed call says that a peer is not
// there: an election repeats its calls each four to eight of them.
const failureMemory = 10

// peer is what one peer has acknowledged in the term.
type peer struct {
	addr      raft.ServerAddress
	header    raft.RPCHeader
	index     uint64 // its log agrees with ours up to here
	indexTerm uint64
	told      uint64 // commit index of the newest append that was sent to it
	busy      bool   // a nudge is under way
}

// termSource is the part of raft that a nudge depends on.
type termSource interface {
	CommitIndex() uint64
	State() raft.RaftState
	CurrentTerm() uint64
	GetConfiguration() raft.ConfigurationFuture
}

var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
)

func New(id string, t *raft.NetworkTransport, durable func(uint64, <-chan struct{}) error) *Transport {
	return &Transport{
		NetworkTransport: t, id: id, durable: durable, closing: make(chan struct{}), wake: make(chan struct{}, 1),
		known: make(map[raft.ServerID]*peer), contact: make(map[raft.ServerID]*contact), holds: make(map[raft.ServerID]logHold),
	}
}

// Close implements raft.WithClose. What waits for the disk gives up.
func (p *Transport) Close() error {
	p.close.Do(func() { close(p.closing) })
	return p.NetworkTransport.Close()
}

func (p *Transport) Bind(r termSource) {
	p.mu.Lock()
	p.raft = r
	p.mu.Unlock()
}

// Consumer implements raft.Transport.
func (p *Transport) Consumer() <-chan raft.RPC { return p.calls }

// SetHeartbeatHandler implements raft.Transport. It drops raft's handler, which
// changes the term outside raft's main goroutine: a deposed leader could then
// append an entry under its successor's term (hashicorp/raft#695). Heartbeats go
// through raftInbox instead.
func (p *Transport) SetHeartbeatHandler(handler func(raft.RPC)) {
	if p.fastPath {
		p.NetworkTransport.SetHeartbeatHandler(handler)
	}
}

// LocalAddr implements raft.Transport: the address of a server is its node ID,
// which the stream layer resolves at each dial.
func (p *Transport) LocalAddr() raft.ServerAddress { return raft.ServerAddress(p.id) }

// AppendEntriesPipeline implements raft.Transport. A pipeline goes around
// AppendEntries, and can wedge a follower for good (hashicorp/raft#612).
func (p *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// pace holds a heartbeat to a peer that has just answered. Raft sends one each
// tenth to fifth of the heartbeat timeout, at which each wakes several goroutines
// in two processes; a follower waits for a whole one. Whom nobody hears is asked at once.
func (p *Transport) pace(id raft.ServerID) {
	p.mu.Lock()
	var rest time.Duration
	if c := p.contact[id]; c != nil && c.failed.IsZero() && !c.answered.IsZero() {
		rest = p.space - time.Since(c.answered)
	}
	p.mu.Unlock()
	if rest <= 0 {
		return
	}
	t := time.NewTimer(rest)
	defer t.Stop()
	select {
	case <-t.C:
	case <-p.closing:
	}
}

// lose notes that a heartbeat failed.
func (p *Transport) lose(id raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.contact[id]; c != nil && !c.failed.IsZero() {
		c.lost = true
	}
}

// SetSlow records what a heartbeat response said about the peer's disk.
func (p *Transport) SetSlow(id raft.ServerID, slow bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.contact[id]; c != nil {
		c.slow = slow
		c.wakeAll()
	}
}

// Available reports whether the peer has responded within the limit and can write.
func (p *Transport) Available(id string, limit time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.contact[raft.ServerID(id)]
	return c != nil && !c.slow && time.Since(c.answered) < limit
}

// Failing reports whether the last call to the peer failed.
func (p *Transport) Failing(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.contact[raft.ServerID(id)]
	return c != nil && !c.failed.IsZero()
}

// Forget drops what is known of peers that are no members, and their connections.
func (p *Transport) Forget(members map[string]bool) {
	var gone []raft.ServerID
	p.mu.Lock()
	for id, c := range p.contact {
		if !members[string(id)] && c.flying == 0 {
			delete(p.contact, id)
			delete(p.known, id)
			gone = append(gone, id)
		}
	}
	p.mu.Unlock()
	// Raft closes a pooled connection only when a request on it fails. A peer that
	// still runs rejects this one, which has no term.
	for _, id := range gone {
		for range raftMaxPool {
			_ = p.NetworkTransport.AppendEntries(id, raft.ServerAddress(id), &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
		}
	}
}

// awaitPeer holds what is to be sent to a lost or slow peer until a heartbeat
// succeeds. For raft each failure doubles the pause before the next try, up to ten
// seconds; a node that comes back would spend them without a log to catch up
// with. Heartbeats are tried four times a second at least. It fails when the
// reign in which the call was made is over.
func (p *Transport) awaitPeer(id raft.ServerID, term uint64) error {
	for {
		p.mu.Lock()
		c, r := p.contact[id], p.raft
		if c == nil || !c.lost && !c.slow || c.urgent > 0 || r == nil {
			p.mu.Unlock()
			return nil
		}
		if c.back == nil {
			c.back = make(chan struct{})
		}
		back := c.back
		p.mu.Unlock()
		look := time.NewTimer(reignLook)
		select {
		case <-back:
		case <-look.C:
		case <-p.closing:
			look.Stop()
			return raft.ErrTransportShutdown
		}
		look.Stop()
		if r.CurrentTerm() != term || r.State() != raft.Leader {
			return ErrTermOver
		}
		if !slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id }) {
			return errNoMember
		}
	}
}

// Expedite has nothing held that goes to the peer until done is called. Raft asks
// the goroutine that a held call would keep busy for a transfer of leadership,
// and a second request that it does not take never ends.
func (p *Transport) Expedite(id raft.ServerID) (done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.contact[id]
	if c == nil {
		return func() {}
	}
	c.urgent++
	c.wakeAll()
	return func() {
		p.mu.Lock()
		c.urgent--
		p.mu.Unlock()
	}
}

// wakeAll has those look again who wait for the peer.
func (c *contact) wakeAll() {
	if c.back != nil {
		close(c.back)
		c.back = nil
	}
}

// Why a call to a lost peer is not made.
var (
	ErrTermOver = errors.New("this node no longer leads")
	errNoMember = errors.New("the peer is no member any more")
)

// RequestVote implements raft.Transport.
func (p *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return p.noting(id, func() error { return p.NetworkTransport.RequestVote(id, to, q, r) })
}

// RequestPreVote implements raft.WithPreVote.
func (p *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	return p.noting(id, func() error { return p.NetworkTransport.RequestPreVote(id, to, q, r) })
}

// noting makes a call and notes how the peer answers.
func (p *Transport) noting(id raft.ServerID, call func() error) error {
	p.mu.Lock()
	c := p.contact[id]
	if c == nil {
		c = &contact{}
		p.contact[id] = c
	}
	if c.flying++; c.flying == 1 {
		c.since = time.Now()
	}
	p.mu.Unlock()
	err := call()
	p.mu.Lock()
	defer p.mu.Unlock()
	c.flying--
	now := time.Now()
	if err != nil {
		c.failed = now
		return err
	}
	c.answered, c.failed, c.since, c.lost = now, time.Time{}, now, false
	c.wakeAll()
	return nil
}

// sending notes what an append that goes out now will tell.
func (p *Transport) sending(id raft.ServerID, q *raft.AppendEntriesRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if k := p.known[id]; k != nil && p.term == q.Term {
		k.told = max(k.told, q.LeaderCommitIndex)
	}
}

func (p *Transport) answered(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse, heartbeat bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if q.Term > p.term {
		p.term = q.Term
		if !p.former {
			clear(p.known)
		}
	}
	if heartbeat || q.Term != p.term || !r.Success || r.Term != q.Term {
		return
	}
	index, term := q.PrevLogEntry, q.PrevLogTerm
	if n := len(q.Entries); n > 0 {
		index, term = q.Entries[n-1].Index, q.Entries[n-1].Term
	}
	k := p.known[id]
	if k == nil {
		k = &peer{}
		p.known[id] = k
	}
	k.addr, k.header, k.told = to, q.RPCHeader, max(k.told, q.LeaderCommitIndex)
	if index > k.index {
		k.index, k.indexTerm = index, term
		p.WakeNotifier()
	}
}

// Acked is how far the peer's log is known to agree with ours in this term.
func (p *Transport) Acked(id string) (index uint64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	k := p.known[raft.ServerID(id)]
	if k == nil || p.raft == nil || p.raft.CurrentTerm() != p.term {
		return 0, false
	}
	return k.index, true
}

// LastContact is when the peer last answered.
func (p *Transport) LastContact(id string) (time.Time, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.contact[raft.ServerID(id)]
	if c == nil {
		return time.Time{}, false
	}
	return c.answered, !c.answered.IsZero()
}

// Silent tells whether the peer's last call failed of late, or one has been
// waiting for its answer longer than the limit.
func (p *Transport) Silent(id string, limit time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.contact[raft.ServerID(id)]
	if c == nil {
		return false
	}
	return !c.failed.IsZero() && time.Since(c.failed) < failureMemory*limit || c.flying > 0 && time.Since(c.since) > limit
}
