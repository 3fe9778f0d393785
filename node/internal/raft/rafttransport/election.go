package rafttransport

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/base/datadir"
)

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return t.requestVote(id, func() error { return t.NetworkTransport.RequestVote(id, to, q, r) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	// The node cannot win with an outdated configuration. But empty nodes that have taken the IDs in
	// it would grant pre-votes, and each new term would depose the leader that it needs to catch up.
	if q.LastLogIndex < t.inbox.admission.Get().Index {
		return datadir.ErrBeforeAdmission
	}
	err := t.requestVote(id, func() error { return t.NetworkTransport.RequestPreVote(id, to, q, r) })
	if err == nil && r.Granted && t.latency.Slow() {
		r.Granted = t.ties.allow(q.Term, t.id, string(id))
	}
	return err
}

func (t *Transport) requestVote(id raft.ServerID, call func() error) error {
	return t.trackCall(id, t.timed(id, retryPooled(call, closedErrors...)))
}

// preVote returns raft's response to a candidate, without the grant if that would cause a tie.
func (in *inbox) preVote(candidate string, q *raft.RequestPreVoteRequest) raft.RPCResponse {
	result := in.call(q, nil)
	if r, ok := result.Response.(*raft.RequestPreVoteResponse); ok && r.Granted {
		r.Granted = in.ties.allow(q.Term, candidate, in.ties.self)
	}
	return result
}

// tieBreaker keeps two candidates from both counting the other's pre-vote, which would split the
// vote. The one with the lower ID decides: the first grant that it sees counts, in either direction.
// It withholds only one grant per peer and term, so it delays a candidate by at most one round for
// each peer.
type tieBreaker struct {
	self   string
	window func() time.Duration // grants that are further apart do not compete

	mu     sync.Mutex
	term   uint64
	grants map[string]preVoteGrant // the latest in term, by peer
}

type preVoteGrant struct {
	candidate string
	at        time.Time
	withheld  bool
}

// allow reports whether a pre-vote that voter has granted to candidate counts. One of the two is this
// node.
func (b *tieBreaker) allow(term uint64, candidate, voter string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if term > b.term || b.grants == nil {
		b.term, b.grants = term, map[string]preVoteGrant{}
	}
	peer := max(candidate, voter)
	last := b.grants[peer]
	if peer == b.self || term < b.term || last.withheld {
		return true
	}
	tie := last.candidate == voter && time.Since(last.at) < b.window()
	b.grants[peer] = preVoteGrant{candidate, time.Now(), tie}
	return !tie
}

// Connect fills raft's pool of connections to the servers, so that an election in a slow cluster
// need not wait for handshakes.
func (t *Transport) Connect(servers []raft.Server) {
	var wg sync.WaitGroup
	for _, s := range servers {
		for range raftMaxPool {
			wg.Go(func() { t.sendEmpty(s.ID, s.Address) })
		}
	}
	wg.Wait()
}

// TimeoutNow implements raft.Transport. It is not repeated if the peer has closed the connection: the
// request may have arrived, and a second one would depose the successor.
func (t *Transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, r *raft.TimeoutNowResponse) error {
	return retryPooled(func() error { return t.NetworkTransport.TimeoutNow(id, to, q, r) }, net.ErrClosed)()
}
