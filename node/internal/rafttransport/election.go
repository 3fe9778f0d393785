package rafttransport

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// voteRequest is this node's request for a vote or a pre-vote.
type voteRequest struct {
	done    chan struct{}
	granted bool // valid after done
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return t.requestVote(id, &r.Granted, func() error { return t.NetworkTransport.RequestVote(id, to, q, r) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	return t.requestVote(id, &r.Granted, func() error { return t.NetworkTransport.RequestPreVote(id, to, q, r) })
}

func (t *Transport) requestVote(id raft.ServerID, granted *bool, call func() error) error {
	request := &voteRequest{done: make(chan struct{})}
	t.votes.Store(id, request)
	defer t.votes.CompareAndDelete(id, request)
	defer close(request.done)
	err := t.trackCall(id, t.timed(id, retryPooled(call, net.ErrClosed)))
	request.granted = err == nil && *granted
	return err
}

// breakTie takes over a peer's pre-vote request that has crossed a request of this node, and reports
// whether it has. In a slow cluster both would often be granted, and the vote would be split. So the
// node with the lower ID waits for its own response, and refuses if that is a grant.
func (t *Transport) breakTie(rpc raft.RPC, from string, term uint64) bool {
	value, ok := t.votes.Load(raft.ServerID(from))
	if !ok || from < t.id || !t.latency.Slow() {
		return false
	}
	go func() {
		select {
		case <-value.(*voteRequest).done:
			if value.(*voteRequest).granted {
				rpc.Respond(&raft.RequestPreVoteResponse{Term: term}, nil)
				return
			}
		case <-time.After(t.latency.Extra() / 2):
		case <-t.closing:
		}
		t.inbox.deliver(rpc)
	}()
	return true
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

// TimeoutNow implements raft.Transport.
func (t *Transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, q *raft.TimeoutNowRequest, r *raft.TimeoutNowResponse) error {
	return retryPooled(func() error { return t.NetworkTransport.TimeoutNow(id, to, q, r) }, net.ErrClosed)()
}
