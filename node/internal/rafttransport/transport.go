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
	keepStaleProgress bool
	// fastPath is testhook.Hooks.HeartbeatFastPath.
	fastPath bool
	inbox    *inbox
	calls    <-chan raft.RPC // to this node
	// space is the least time between an answer of a peer and the next heartbeat to it.
	heartbeatGap time.Duration
	// Resigned is the term in which this node has stopped sending as leader.
	Resigned atomic.Uint64

	mu       sync.Mutex
	raft     termSource
	term     uint64 // whose acks are in known
	progress map[raft.ServerID]*peerProgress
	contact  map[raft.ServerID]*contact // any term
	holds    map[raft.ServerID]logHold
}

// contact is how a peer has answered raft's calls.
type contact struct {
	lastResponse time.Time     // last; zero = never
	lastFailure  time.Time     // last failure since the last answer; zero = none
	inFlight     int           // calls under way
	since        time.Time     // when the first of them began, or the last answer came meanwhile
	transfers    int           // transfers of leadership to it under way: nothing is held
	lost         bool          // the last heartbeat failed, and nothing was answered since
	slow         bool          // its last heartbeat response said that its disk is slow
	wakeup       chan struct{} // closed at the next answer; nil if nobody waits for it
}

// raftMaxPool is the number of idle connections that raft keeps to each peer.
const raftMaxPool = 3

// commitPoll is how often an append to a learner checks whether it may be sent.
const commitPoll = 5 * time.Millisecond

// termCheckInterval is how often an append that waits for a lost peer looks whether it
// is still to be made.
const termCheckInterval = 2 * time.Second

// failureWindowFactor is for how many limits a failed call says that a peer is not
// there: an election repeats its calls each four to eight of them.
const failureWindowFactor = 10

// peer is what one peer has acknowledged in the term.
type peerProgress struct {
	addr           raft.ServerAddress
	header         raft.RPCHeader
	index          uint64 // its log agrees with ours up to here
	indexTerm      uint64
	sentCommit     uint64 // commit index of the newest append that was sent to it
	noticeInFlight bool   // a nudge is under way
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

func New(id string, network *raft.NetworkTransport, durable func(uint64, <-chan struct{}) error) *Transport {
	return &Transport{
		NetworkTransport: network, id: id, durable: durable, closing: make(chan struct{}), wake: make(chan struct{}, 1),
		progress: make(map[raft.ServerID]*peerProgress), contact: make(map[raft.ServerID]*contact), holds: make(map[raft.ServerID]logHold),
	}
}

// Close implements raft.WithClose. What waits for the disk gives up.
func (t *Transport) Close() error {
	t.close.Do(func() { close(t.closing) })
	return t.NetworkTransport.Close()
}

func (t *Transport) Bind(r termSource) {
	t.mu.Lock()
	t.raft = r
	t.mu.Unlock()
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.calls }

// SetHeartbeatHandler implements raft.Transport. It drops raft's handler, which
// changes the term outside raft's main goroutine: a deposed leader could then
// append an entry under its successor's term (hashicorp/raft#695). Heartbeats go
// through inbox instead.
func (t *Transport) SetHeartbeatHandler(handler func(raft.RPC)) {
	if t.fastPath {
		t.NetworkTransport.SetHeartbeatHandler(handler)
	}
}

// LocalAddr implements raft.Transport: the address of a server is its node ID,
// which the stream layer resolves at each dial.
func (t *Transport) LocalAddr() raft.ServerAddress { return raft.ServerAddress(t.id) }

// AppendEntriesPipeline implements raft.Transport. A pipeline goes around
// AppendEntries, and can wedge a follower for good (hashicorp/raft#612).
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// pace holds a heartbeat to a peer that has just answered. Raft sends one each
// tenth to fifth of the heartbeat timeout, at which each wakes several goroutines
// in two processes; a follower waits for a whole one. Whom nobody hears is asked at once.
func (t *Transport) pace(id raft.ServerID) {
	t.mu.Lock()
	var delay time.Duration
	if c := t.contact[id]; c != nil && c.lastFailure.IsZero() && !c.lastResponse.IsZero() {
		delay = t.heartbeatGap - time.Since(c.lastResponse)
	}
	t.mu.Unlock()
	if delay <= 0 {
		return
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.closing:
	}
}

// markLost notes that a heartbeat failed.
func (t *Transport) markLost(id raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.contact[id]; c != nil && !c.lastFailure.IsZero() {
		c.lost = true
	}
}

// SetSlow records what a heartbeat response said about the peer's disk.
func (t *Transport) SetSlow(id raft.ServerID, slow bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.contact[id]; c != nil {
		c.slow = slow
		c.wakeAll()
	}
}

// Available reports whether the peer has responded within the limit and can write.
func (t *Transport) Available(id string, limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.contact[raft.ServerID(id)]
	return c != nil && !c.slow && time.Since(c.lastResponse) < limit
}

// Failing reports whether the last call to the peer failed.
func (t *Transport) Failing(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.contact[raft.ServerID(id)]
	return c != nil && !c.lastFailure.IsZero()
}

// Forget drops what is known of peers that are no members, and their connections.
func (t *Transport) Forget(members map[string]bool) {
	var gone []raft.ServerID
	t.mu.Lock()
	for id, c := range t.contact {
		if !members[string(id)] && c.inFlight == 0 {
			delete(t.contact, id)
			delete(t.progress, id)
			gone = append(gone, id)
		}
	}
	t.mu.Unlock()
	// Raft closes a pooled connection only when a request on it fails. A peer that
	// still runs rejects this one, which has no term.
	for _, id := range gone {
		for range raftMaxPool {
			_ = t.NetworkTransport.AppendEntries(id, raft.ServerAddress(id), &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
		}
	}
}

// awaitPeer holds what is to be sent to a lost or slow peer until a heartbeat
// succeeds. For raft each failure doubles the pause before the next try, up to ten
// seconds; a node that comes back would spend them without a log to catch up
// with. Heartbeats are tried four times a second at least. It fails when the
// reign in which the call was made is over.
func (t *Transport) awaitPeer(id raft.ServerID, term uint64) error {
	for {
		t.mu.Lock()
		c, r := t.contact[id], t.raft
		if c == nil || !c.lost && !c.slow || c.transfers > 0 || r == nil {
			t.mu.Unlock()
			return nil
		}
		if c.wakeup == nil {
			c.wakeup = make(chan struct{})
		}
		wakeup := c.wakeup
		t.mu.Unlock()
		recheck := time.NewTimer(termCheckInterval)
		select {
		case <-wakeup:
		case <-recheck.C:
		case <-t.closing:
			recheck.Stop()
			return raft.ErrTransportShutdown
		}
		recheck.Stop()
		if r.CurrentTerm() != term || r.State() != raft.Leader {
			return ErrTermOver
		}
		if !slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id }) {
			return errNotMember
		}
	}
}

// Expedite has nothing held that goes to the peer until done is called. Raft asks
// the goroutine that a held call would keep busy for a transfer of leadership,
// and a second request that it does not take never ends.
func (t *Transport) Expedite(id raft.ServerID) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.contact[id]
	if c == nil {
		return func() {}
	}
	c.transfers++
	c.wakeAll()
	return func() {
		t.mu.Lock()
		c.transfers--
		t.mu.Unlock()
	}
}

// wakeAll has those look again who wait for the peer.
func (c *contact) wakeAll() {
	if c.wakeup != nil {
		close(c.wakeup)
		c.wakeup = nil
	}
}

// Why a call to a lost peer is not made.
var (
	ErrTermOver  = errors.New("this node is no longer the leader")
	errNotMember = errors.New("peer is no longer a member")
)

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return t.trackCall(id, func() error { return t.NetworkTransport.RequestVote(id, to, q, r) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	return t.trackCall(id, func() error { return t.NetworkTransport.RequestPreVote(id, to, q, r) })
}

// trackCall makes a call and notes how the peer answers.
func (t *Transport) trackCall(id raft.ServerID, call func() error) error {
	t.mu.Lock()
	c := t.contact[id]
	if c == nil {
		c = &contact{}
		t.contact[id] = c
	}
	if c.inFlight++; c.inFlight == 1 {
		c.since = time.Now()
	}
	t.mu.Unlock()
	err := call()
	t.mu.Lock()
	defer t.mu.Unlock()
	c.inFlight--
	now := time.Now()
	if err != nil {
		c.lastFailure = now
		return err
	}
	c.lastResponse, c.lastFailure, c.since, c.lost = now, time.Time{}, now, false
	c.wakeAll()
	return nil
}

// recordSend notes what an append that goes out now will tell.
func (t *Transport) recordSend(id raft.ServerID, q *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if k := t.progress[id]; k != nil && t.term == q.Term {
		k.sentCommit = max(k.sentCommit, q.LeaderCommitIndex)
	}
}

func (t *Transport) recordResponse(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse, heartbeat bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if q.Term > t.term {
		t.term = q.Term
		if !t.keepStaleProgress {
			clear(t.progress)
		}
	}
	if heartbeat || q.Term != t.term || !r.Success || r.Term != q.Term {
		return
	}
	index, term := q.PrevLogEntry, q.PrevLogTerm
	if n := len(q.Entries); n > 0 {
		index, term = q.Entries[n-1].Index, q.Entries[n-1].Term
	}
	k := t.progress[id]
	if k == nil {
		k = &peerProgress{}
		t.progress[id] = k
	}
	k.addr, k.header, k.sentCommit = to, q.RPCHeader, max(k.sentCommit, q.LeaderCommitIndex)
	if index > k.index {
		k.index, k.indexTerm = index, term
		t.WakeNotifier()
	}
}

// Acked is how far the peer's log is known to agree with ours in this term.
func (t *Transport) Acked(id string) (index uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := t.progress[raft.ServerID(id)]
	if k == nil || t.raft == nil || t.raft.CurrentTerm() != t.term {
		return 0, false
	}
	return k.index, true
}

// LastContact is when the peer last answered.
func (t *Transport) LastContact(id string) (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.contact[raft.ServerID(id)]
	if c == nil {
		return time.Time{}, false
	}
	return c.lastResponse, !c.lastResponse.IsZero()
}

// Silent tells whether the peer's last call failed of late, or one has been
// waiting for its answer longer than the limit.
func (t *Transport) Silent(id string, limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.contact[raft.ServerID(id)]
	if c == nil {
		return false
	}
	return !c.lastFailure.IsZero() && time.Since(c.lastFailure) < failureWindowFactor*limit || c.inFlight > 0 && time.Since(c.since) > limit
}
