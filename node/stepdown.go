package node

import (
	"context"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/nodepb"
)

// stepDownLimit bounds a hand-over of raft leadership, whatever the caller allows.
const stepDownLimit = 2 * time.Second

// StepDown has the raft leader hand leadership to the node to, or to the best
// voter if to is "". It asks the leader if that is another node.
// fsm.ErrNoQuorum: no leader, or no other voter answers. fsm.ErrNotFound: no
// such member. fsm.ErrWrongState: it can't lead, or leads already. fsm.ErrUncertain: the hand-over
// did not end in time. It returns within two seconds in any case.
func (n *Node) StepDown(ctx context.Context, to string) error {
	ctx, cancel := context.WithTimeout(ctx, stepDownLimit)
	defer cancel()
	if _, ok := n.raft.Leading(); ok {
		return n.raft.Transfer(ctx, to)
	}
	leader := n.raft.Leader()
	if leader == "" || leader == n.ident.ID {
		return n.noLeaderError(fsm.CodeNoQuorum, "")
	}
	err := n.call(ctx, leader, consensus.MethodStepDown, &nodepb.StepDownRequest{To: to}, &nodepb.StepDownReply{})
	if err != nil && fsm.CodeOf(err) == fsm.CodeInternal {
		return fsm.Errorf(fsm.CodeUncertain, "leader %s did not respond: %v", leader, err)
	}
	return err
}

func (n *Node) handleStepDown(ctx context.Context, q *nodepb.StepDownRequest) (*nodepb.StepDownReply, error) {
	if _, ok := n.raft.Leading(); !ok {
		return nil, consensus.NotLeaderError() // never forwarded twice
	}
	ctx, cancel := context.WithTimeout(ctx, stepDownLimit)
	defer cancel()
	return &nodepb.StepDownReply{}, n.raft.Transfer(ctx, q.To)
}
