package rafttransport

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/internal/failpoint"
)

// withResponseFailpoints forwards the requests of peers to raft one at a time, and calls step
// before and after each response to a vote, append or snapshot request. It stops when closing
// is closed.
func withResponseFailpoints(calls <-chan raft.RPC, closing <-chan struct{}, step func(failpoint.Name) error) <-chan raft.RPC {
	passed := make(chan raft.RPC)
	go func() {
		for {
			var call raft.RPC
			select {
			case call = <-calls:
			case <-closing:
				return
			}
			to, response := call.RespChan, make(chan raft.RPCResponse, 1)
			call.RespChan = response
			select {
			case passed <- call:
			case <-closing:
				return
			}
			var r raft.RPCResponse
			select {
			case r = <-response:
			case <-closing:
				return
			}
			var before, after failpoint.Name
			switch call.Command.(type) {
			case *raft.RequestVoteRequest:
				before, after = failpoint.VoteAnswer, failpoint.VoteAnswered
			case *raft.AppendEntriesRequest, *raft.InstallSnapshotRequest:
				before, after = failpoint.AppendAnswer, failpoint.AppendAnswered
			default:
				to <- r
				continue
			}
			if step(before) != nil {
				continue // the sender waits until the transport is closed
			}
			to <- r
			_ = step(after) // the response is already sent
		}
	}()
	return passed
}
