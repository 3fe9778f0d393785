package node

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/consensus"
	"github.com/miwnode/miwnode/node/internal/voters"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// ApplyRaw puts bytes into the log as the leader, as a node of another version might.
func (n *Node) ApplyRaw(ctx context.Context, data []byte) error {
	_, err := n.raft.Apply(ctx, data)
	return err
}

// RestartRaft has raft restarted in the process, and waits for it.
func (n *Node) RestartRaft(why string) error { return n.raft.Restart(why) }

// RequestRaftRestart has the leader's loop restart raft.
func (n *Node) RequestRaftRestart(why string) { n.raft.RequestRestart(why) }

// ReadArtifactAs has the node answer a call for a chunk by whoever peer is.
func (n *Node) ReadArtifactAs(ctx context.Context, peer transport.Identity, q *nodepb.ReadArtifactRequest) (*nodepb.ReadArtifactReply, error) {
	body, err := proto.Marshal(q)
	if err != nil {
		return nil, err
	}
	answer, err := n.dispatch(ctx, peer, consensus.MethodReadArtifact, body)
	if err != nil {
		return nil, fromWire(err)
	}
	reply := &nodepb.ReadArtifactReply{}
	return reply, proto.Unmarshal(answer, reply)
}

// AdmitFresh has the leader answer a request to join of a node that says it has no log.
func (n *Node) AdmitFresh(ctx context.Context, joiner *Node) error {
	q := joiner.members.joinRequest()
	q.Fresh = true
	_, err := n.members.admit(ctx, q)
	return err
}

// GossipChanged wakes whoever waits for news of the members.
func (n *Node) GossipChanged() { n.members.changes.Send() }

// Demote has the leader demote a member, whatever the voter rules say.
func (n *Node) Demote(ctx context.Context, id string) error {
	return n.raft.Change(ctx, voters.Change{ID: id, Kind: fsm.MemberDemoted})
}

// InterruptedBy returns options under which a step is not taken if stop returns an error.
func (o RecoverOptions) InterruptedBy(stop func() error) RecoverOptions {
	o.beforeStep = stop
	return o
}
