package node

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/node/internal/failpoint"
	"github.com/miwnode/miwnode/node/internal/protocol"
	"github.com/miwnode/miwnode/node/nodepb"
	"github.com/miwnode/miwnode/transport"
)

// handler serves one RPC method.
type handler func(ctx context.Context, peer transport.Identity, body []byte) (proto.Message, error)

// handle wraps a typed function as a handler.
func handle[Q any, PQ interface {
	*Q
	proto.Message
}, R proto.Message](f func(context.Context, transport.Identity, PQ) (R, error)) handler {
	return func(ctx context.Context, peer transport.Identity, body []byte) (proto.Message, error) {
		q := PQ(new(Q))
		if err := proto.Unmarshal(body, q); err != nil {
			return nil, fsm.Errorf(fsm.CodeInvalidArgument, "malformed request: %v", err)
		}
		return f(ctx, peer, q)
	}
}

// withoutPeer adapts a handler that does not need the caller's identity.
func withoutPeer[Q, R proto.Message](f func(context.Context, Q) (R, error)) func(context.Context, transport.Identity, Q) (R, error) {
	return func(ctx context.Context, _ transport.Identity, q Q) (R, error) { return f(ctx, q) }
}

// methods returns the handler of each RPC method.
func (n *Node) methods() map[transport.Method]handler {
	return map[transport.Method]handler{
		protocol.MethodPropose:      n.withReplication(handle(n.handlePropose)),
		protocol.MethodKeepAlive:    n.withReplication(handle(n.handleKeepAlive)),
		protocol.MethodDialBack:     handle(n.handleDialBack),
		protocol.MethodTerm:         handle(withoutPeer(n.reader.Verifier.Handle)),
		protocol.MethodReadIndex:    n.withReplication(handle(withoutPeer(n.reader.Handle))),
		protocol.MethodDiscover:     handle(n.members.handleDiscover),
		protocol.MethodCommitment:   handle(n.members.handleCommitment),
		protocol.MethodJoin:         handle(n.members.handleJoin),
		protocol.MethodStepDown:     handle(withoutPeer(n.handleStepDown)),
		protocol.MethodCloseCrashed: handle(n.handleCloseCrashed),
		protocol.MethodReportRuns:   handle(n.sessions.HandleReportRuns),
		protocol.MethodReadArtifact: handle(n.artifacts.handleRead),
		protocol.MethodKeepArtifact: handle(n.artifacts.handleKeep),
		protocol.MethodChecksum:     handle(withoutPeer(n.handleChecksum)),
		protocol.MethodSettle:       handle(n.handleSettle),
		protocol.MethodLeave:        handle(n.handleLeave),
		protocol.MethodRemoveMember: handle(withoutPeer(n.handleRemoveMember)),
		protocol.MethodLeaderExited: handle(withoutPeer(n.failover.Handle)),
		protocol.MethodSubscribe:    handle(n.handleSubscribe),
		protocol.MethodClock:        handle(withoutPeer(n.clusterClock.Handle)),
		protocol.MethodCompare:      handle(withoutPeer(n.rivals.handleCompare)),
		protocol.MethodSurvey:       handle(withoutPeer(n.recovery.handleSurvey)),
		protocol.MethodRecover:      handle(n.recovery.handleRecover),
		protocol.MethodDelay:        handle(n.handleDelay),
		protocol.MethodAttention:    handle(n.handleAttention),
		protocol.MethodReplica:      n.replicas.handle,
		protocol.MethodUpgrade:      n.withReplication(handle(withoutPeer(n.handleUpgrade))),
	}
}

// dispatch is the transport's handler.
func (n *Node) dispatch(ctx context.Context, peer transport.Identity, m transport.Method, body []byte) ([]byte, error) {
	h := n.handlers[m]
	if h == nil {
		return nil, wireError(fsm.Errorf(fsm.CodeInvalidArgument, "unknown method %d: the caller runs a newer version", m))
	}
	switch m {
	case protocol.MethodDiscover, protocol.MethodCommitment, protocol.MethodJoin, protocol.MethodCompare, protocol.MethodSurvey, protocol.MethodRecover:
	default:
		if cluster := n.ident.ClusterID(); cluster == "" || peer.ClusterID != cluster {
			return nil, wireError(fsm.Errorf(fsm.CodeNotReady, "caller and receiver have not joined the same cluster"))
		}
	}
	reply, err := h(ctx, peer, body)
	if err == nil {
		err = beforeResponse(n.cfg.hooks, m)
	}
	if err != nil {
		return nil, wireError(err)
	}
	return proto.Marshal(reply)
}

// wireError converts err to an RPC error that preserves its code.
func wireError(err error) error {
	text := err.Error()
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		text = e.Message
	}
	return &transport.RPCError{Code: uint32(fsm.CodeOf(err)), Message: text}
}

// fromWire is the inverse of wireError. It leaves the transport's own codes unchanged.
func fromWire(err error) error {
	e, ok := errors.AsType[*transport.RPCError](err)
	if !ok || e.Code >= transport.CodeUnknown {
		return err
	}
	return &fsm.Error{Code: fsm.Code(e.Code), Message: e.Message}
}

// peerCaller lets the lease protocol call peers without an exported method on Node.
type peerCaller struct{ n *Node }

func (c peerCaller) Call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error {
	if m == protocol.MethodKeepAlive {
		return c.n.callKeepAlive(ctx, nodeID, req.(*nodepb.KeepAliveRequest), resp.(*nodepb.KeepAliveReply))
	}
	return c.n.call(ctx, nodeID, m, req, resp)
}

// call calls a method of a member, which may be this node.
func (n *Node) call(ctx context.Context, nodeID string, m transport.Method, req, resp proto.Message) error {
	addr := ""
	if nodeID != n.ident.ID {
		var err error
		if addr, err = n.book.Resolve(nodeID); err != nil {
			return protocol.NotSent(err)
		}
	}
	return n.callAddr(ctx, addr, nodeID, m, req, resp)
}

// callAddr calls the node at addr. If nodeID is not empty, the node must have that ID.
func (n *Node) callAddr(ctx context.Context, addr, nodeID string, m transport.Method, req, resp proto.Message) error {
	body, err := proto.Marshal(req)
	if err != nil {
		return protocol.NotSent(err)
	}
	var out []byte
	if nodeID == n.ident.ID {
		out, err = n.dispatch(ctx, n.identity(), m, body)
	} else {
		t := n.trans.Load()
		if t == nil {
			return protocol.NotSent(transport.ErrClosed)
		}
		var peer transport.Identity
		out, peer, err = t.Call(ctx, addr, nodeID, m, body)
		if err == nil && m == protocol.MethodTerm { // the response counts toward a quorum
			err = protocol.CheckDirectory(nodeID, protocol.DirectoryOf(n.raft.Servers(), nodeID), peer.Directory)
		}
	}
	if err != nil {
		return fromWire(err)
	}
	return proto.Unmarshal(out, resp)
}

// callOtherCluster is callAddr for a node of another cluster. The handshake keeps clusters apart,
// so this node connects as one that has none.
func (n *Node) callOtherCluster(ctx context.Context, addr string, m transport.Method, req, resp proto.Message) error {
	cfg, id := n.clientConfig(), n.identity()
	id.ClusterID = ""
	cfg.Identity = func() transport.Identity { return id }
	t, err := transport.NewClient(cfg)
	if err != nil {
		return err
	}
	defer t.Close()
	body, err := proto.Marshal(req)
	if err == nil {
		body, _, err = t.Call(ctx, addr, "", m, body)
	}
	if err != nil {
		return fromWire(err)
	}
	return proto.Unmarshal(body, resp)
}

// identity returns what this node sends in a handshake.
func (n *Node) identity() transport.Identity {
	id := transport.Identity{
		ClusterID: n.ident.ClusterID(), NodeID: n.ident.ID, Boot: n.ident.Boot(), Nonce: n.ident.Nonce,
		Directory: n.ident.Directory,
	}
	id.Provisional = n.generation.Provisional(id.ClusterID, n.View().LastToken())
	if t := n.trans.Load(); t != nil {
		id.Addr = t.AdvertiseAddr()
	}
	return id
}

// admit accepts or refuses a connection whose handshake passed the transport's cluster ID
// check. If either side has no cluster yet, only RPC connections are allowed.
func (n *Node) admit(k transport.Kind, peer transport.Identity) error {
	mine := n.ident.ClusterID()
	if k != transport.KindRPC && (mine == "" || peer.ClusterID != mine) {
		if mine == "" {
			n.members.observeHandshake(peer)
			// The leader dials a joining node before that node learns of its admission.
			return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "belongs to no cluster yet"}
		}
		return &transport.RefusedError{Refusal: transport.RefusedNotServing, Reason: "the peer belongs to no cluster yet"}
	}
	if k != transport.KindRPC && !peer.Provisional { // a guard makes calls too, and never sets it
		n.generation.Confirm(mine)
	}
	if peer.NodeID != n.ident.ID && (mine == "" || peer.ClusterID == mine) {
		n.book.Learn(peer.NodeID, peer.Addr, peer.Boot)
	}
	return nil
}

// handlePropose commits a peer's commands. The proposal must name the node and boot that the
// handshake established.
func (n *Node) handlePropose(ctx context.Context, peer transport.Identity, q *nodepb.ProposeRequest) (*nodepb.ProposeReply, error) {
	return n.proposer.Handle(ctx, protocol.SenderOf(peer), q)
}

// handleCloseCrashed closes the session of one boot of the calling node. The caller is that
// node's guard, which has seen the process and all its commands exit.
func (n *Node) handleCloseCrashed(ctx context.Context, peer transport.Identity, q *nodepb.CloseCrashedRequest) (*nodepb.CloseCrashedReply, error) {
	if q.NodeId != peer.NodeID {
		return nil, fsm.Errorf(fsm.CodePermissionDenied, "node %s may not close a session of node %s", peer.NodeID, q.NodeId)
	}
	if err := n.CloseCrashed(ctx, q.SessionId, q.NodeId, q.Boot); err != nil {
		return nil, err
	}
	return &nodepb.CloseCrashedReply{Closed: true}, nil
}

// CloseCrashed closes the node session of one boot of a node. The caller must have proof that
// the process and everything it started have exited. CloseCrashed returns nil if the session
// does not exist.
func (n *Node) CloseCrashed(ctx context.Context, sessionID, nodeID string, boot uint64) error {
	s, ok := n.View().Session(sessionID)
	if !ok {
		// The local replica may not have applied the session's creation yet.
		if err := n.Barrier(ctx); err != nil {
			return err
		}
		if s, ok = n.View().Session(sessionID); !ok {
			return nil
		}
	}
	if s.Client || s.NodeID != nodeID || s.Boot != boot {
		return fsm.Errorf(fsm.CodePermissionDenied, "the session does not belong to boot %d of node %s", boot, nodeID)
	}
	result, err := n.Submit(ctx, &fsm.CloseSession{SessionId: sessionID, Reason: fsm.CloseCrashed})
	if err != nil {
		return err
	}
	if err := fsm.ResultErr(result); err != nil && !errors.Is(err, fsm.ErrSessionExpired) {
		return err
	}
	return nil
}

// responseFailpoints are the failpoints before and after the response to an RPC.
type responseFailpoints struct{ before, after failpoint.Name }

var methodFailpoints = map[transport.Method]responseFailpoints{
	protocol.MethodPropose:    {failpoint.CommandsAnswer, failpoint.CommandsAnswered},
	protocol.MethodKeepAlive:  {failpoint.KeepAliveAnswer, failpoint.KeepAliveAnswered},
	protocol.MethodTerm:       {failpoint.TermAnswer, failpoint.TermAnswered},
	protocol.MethodReadIndex:  {failpoint.ReadAnswer, failpoint.ReadAnswered},
	protocol.MethodCommitment: {failpoint.CommitmentAnswer, failpoint.CommitmentAnswered},
}

// beforeResponse triggers the failpoint before the response to m.
func beforeResponse(s *failpoint.Hooks, m transport.Method) error {
	if s.Step == nil {
		return nil
	}
	if of, ok := methodFailpoints[m]; ok {
		return s.Step(of.before)
	}
	return nil
}

// afterResponse returns the callback that the transport calls after it has sent a response, or
// nil if no failpoint hook is set.
func afterResponse(s *failpoint.Hooks) func(transport.Method) {
	if s.Step == nil {
		return nil
	}
	return func(m transport.Method) {
		if of, ok := methodFailpoints[m]; ok {
			_ = s.Step(of.after) // too late to fail: the response is sent
		}
	}
}
