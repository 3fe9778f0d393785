package node

import (
	"context"
	"sync"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/syncutil"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
)

// stepDownLimit bounds the wait for a leadership transfer, regardless of the caller's deadline.
const stepDownLimit = 2 * time.Second

// StepDown transfers raft leadership to the node with ID to, or to the best voter if to is
// empty. A follower forwards the request to the leader. StepDown returns within two seconds.
// Its errors are:
//   - fsm.ErrNoQuorum: there is no leader, or no other voter responds.
//   - fsm.ErrNotFound: there is no such member.
//   - fsm.ErrWrongState: the target cannot lead, or is already the leader.
//   - fsm.ErrUncertain: the transfer did not finish in time. In a slow cluster it may still succeed.
func (n *Node) StepDown(ctx context.Context, to string) error {
	ctx, cancel := context.WithTimeout(ctx, stepDownLimit)
	defer cancel()
	if _, ok := n.raft.Leading(); ok {
		return n.awaitTransfer(ctx, to)
	}
	leader := n.raft.Leader()
	if leader == "" || leader == n.ident.ID {
		return n.noLeaderError(fsm.CodeNoQuorum, "")
	}
	err := n.call(ctx, leader, protocol.MethodStepDown, &nodepb.StepDownRequest{To: to}, &nodepb.StepDownReply{})
	if err != nil && fsm.CodeOf(err) == fsm.CodeInternal {
		return fsm.Errorf(fsm.CodeUncertain, "leader %s did not respond: %v", leader, err)
	}
	return err
}

func (n *Node) handleStepDown(ctx context.Context, q *nodepb.StepDownRequest) (*nodepb.StepDownReply, error) {
	if _, ok := n.raft.Leading(); !ok {
		return nil, protocol.NotLeaderError() // never forwarded twice
	}
	ctx, cancel := context.WithTimeout(ctx, stepDownLimit)
	defer cancel()
	return &nodepb.StepDownReply{}, n.awaitTransfer(ctx, q.To)
}

// awaitTransfer starts a leadership transfer, and waits for it until ctx is done. The transfer has
// its own timeout. Cancelling it would restart raft.
func (n *Node) awaitTransfer(ctx context.Context, to string) error {
	result := make(chan error, 1)
	go func() { result <- n.transferLeadership(context.WithoutCancel(ctx), to) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fsm.Errorf(fsm.CodeUncertain, "the leadership transfer has not finished yet: %v", context.Cause(ctx))
	}
}

// transferLeadership transfers leadership, and meanwhile reports the delays of the members. Only a
// leader measures those. Without them, the other voters would depose a slow successor before its
// first heartbeat, and a fast successor could not connect to a slow member.
func (n *Node) transferLeadership(ctx context.Context, to string) error {
	if n.latency.ExtraForIO() > 0 {
		n.latency.LeaderChanging()
		var wg sync.WaitGroup
		defer wg.Wait()
		reporting, stop := context.WithCancel(ctx)
		defer stop()
		wg.Go(func() {
			for err := error(nil); err == nil; err = syncutil.Sleep(reporting, delayReportInterval) {
				voters := n.latency.VoterDelay()
				n.reportDelay(reporting, &wg, &nodepb.ReportDelayRequest{VoterDelayMs: new(uint32(voters.Milliseconds())), MemberDelays: n.memberDelays()})
			}
		})
		// A transfer to a fast successor must not overtake the report.
		if syncutil.Sleep(ctx, reconcileInterval) != nil {
			return protocol.Canceled(ctx, "leadership was not transferred")
		}
	}
	return n.raft.Transfer(ctx, to)
}
