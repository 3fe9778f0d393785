package node

import (
	"bytes"
	"context"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/lease/protocol"
)

// ServeOutput sets the handler of [Node.ReadOutput].
func (n *Node) ServeOutput(handler func([]byte) ([]byte, error)) { n.output.Store(&handler) }

// ReadOutput sends a query for the output of a worker to a node, which may be this one. The reply
// is empty if that node has no handler. The error is fsm.ErrNotFound if it is another instance by now.
func (n *Node) ReadOutput(ctx context.Context, who fsm.Identity, query []byte) ([]byte, error) {
	query = append([]byte(who.InstanceID+"\n"), query...)
	var reply wrapperspb.BytesValue
	err := n.core.Call(ctx, who.NodeID, protocol.MethodWorkerOutput, wrapperspb.Bytes(query), &reply)
	return reply.Value, err
}

// handleWorkerOutput passes a query to the node's worker catalog, which defines the encoding.
func (n *Node) handleWorkerOutput(_ context.Context, q *wrapperspb.BytesValue) (_ *wrapperspb.BytesValue, err error) {
	query, ours := bytes.CutPrefix(q.Value, []byte(n.InstanceID()+"\n"))
	if !ours {
		return nil, fsm.Errorf(fsm.CodeNotFound, "the node has restarted")
	}
	var reply []byte
	if h := n.output.Load(); h != nil {
		reply, err = (*h)(query)
	}
	return wrapperspb.Bytes(reply), err
}
