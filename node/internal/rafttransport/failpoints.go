package rafttransport

import (
	"github.com/hashicorp/raft"

	"github.com/miwnode/miwnode/node/internal/failpoint"
)

// watchedCalls passes the calls of raft's peers on to raft, one after the other
// as raft takes them, and tells of its answers; it ends when closing is closed.
func watchedCalls(calls <-chan raft.RPC, closing <-chan struct{}, step func(failpoint.Name) error) <-chan raft.RPC {
	passed := make(chan raft.RPC)
	go func() {
		for {
			var call raft.RPC
			select {
			case call = <-calls:
			case <-closing:
				return
			}
			to, answer := call.RespChan, make(chan raft.RPCResponse, 1)
			call.RespChan = answer
			select {
			case passed <- call:
			case <-closing:
				return
			}
			var r raft.RPCResponse
			select {
			case r = <-answer:
			case <-closing:
				return
			}
			var answering, answered failpoint.Name
			switch call.Command.(type) {
			case *raft.RequestVoteRequest:
				answering, answered = failpoint.VoteAnswer, failpoint.VoteAnswered
			case *raft.AppendEntriesRequest, *raft.InstallSnapshotRequest:
				answering, answered = failpoint.AppendAnswer, failpoint.AppendAnswered
			default:
				to <- r
				continue
			}
			if step(answering) != nil {
				continue // who asked waits until raft's transport is closed
			}
			to <- r
			_ = step(answered) // it is given
		}
	}()
	return passed
}
