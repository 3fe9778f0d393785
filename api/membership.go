package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/node"
)

// leaveTimeout is the default timeout of a leave. It covers the default drain and kill
// timeouts several times over.
const leaveTimeout = 2 * time.Minute

// These interfaces are optional parts of Node.
type (
	leaver interface {
		Leave(ctx context.Context) error
	}
	rejoiner interface {
		Rejoin() error
	}
	memberRemover interface {
		RemoveMember(ctx context.Context, id string) error
	}
	upgrader interface {
		FinalizeUpgrade(ctx context.Context) error
		RollbackStatus() (status, reason string)
	}
)

var (
	_ leaver        = (*node.Node)(nil)
	_ rejoiner      = (*node.Node)(nil)
	_ memberRemover = (*node.Node)(nil)
	_ upgrader      = (*node.Node)(nil)
)

// unsupported is the error for a Node that lacks an optional method.
func unsupported(method string) error {
	return fsm.Errorf(fsm.CodeWrongState, "the node behind this API has no %s method: pass the *node.Node itself to api.Handler, or use another node", method)
}

// checkNodeRequest checks a request that stops this node. A proxy may have chosen the node.
func (c *call) checkNodeRequest() error {
	if want := c.r.Header.Get(apiclient.NodeHeader); want != "" && want != c.node.ID() {
		return fsm.Errorf(fsm.CodeWrongState, "the request for node %q reached node %s: use the node's own address or socket", want, c.node.ID())
	}
	return decodeJSON(c.body, &struct{}{})
}

// leave drains this node and removes it from the cluster.
func (c *call) leave() (any, int, error) {
	n, ok := c.node.(leaver)
	if !ok {
		return nil, 0, unsupported("Leave")
	}
	if err := c.checkNodeRequest(); err != nil {
		return nil, 0, err
	}
	// A successful leave stops the server, which cancels its requests. That must
	// not turn the result into "uncertain".
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.context()), c.timeoutOr(leaveTimeout))
	defer cancel()
	return nil, http.StatusNoContent, n.Leave(ctx)
}

// rejoin makes a node whose cluster has lost to a rival join the winner. It needs no quorum.
// The server that a rejoin stops still sends this response.
func (c *call) rejoin() (any, int, error) {
	n, ok := c.node.(rejoiner)
	if !ok {
		return nil, 0, unsupported("Rejoin")
	}
	if err := c.checkNodeRequest(); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, n.Rejoin()
}

// removeMember removes a member that is gone.
func (c *call) removeMember() (any, int, error) {
	n, ok := c.node.(memberRemover)
	if !ok {
		return nil, 0, unsupported("RemoveMember")
	}
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, n.RemoveMember(c.context(), c.r.PathValue("id"))
}

// finalizeUpgrade raises the cluster to this node's newest state version, and returns the status.
func (c *call) finalizeUpgrade() (any, int, error) {
	n, ok := c.node.(upgrader)
	if !ok {
		return nil, 0, unsupported("FinalizeUpgrade")
	}
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	if err := n.FinalizeUpgrade(c.context()); err != nil {
		return nil, 0, err
	}
	return c.status()
}

// Leave drains the node, removes it from its cluster and stops it. It returns once
// the removal has committed, and waits until the deadline of ctx, or two minutes
// without one. After fsm.ErrUncertain the node goes on leaving.
func (c *Client) Leave(ctx context.Context) error {
	_, err := c.Do(ctx, Request{Method: "POST", Path: "/v1/leave", Query: timeoutQuery(ctx)}, nil)
	return err
}

// RemoveMember removes a member that is gone. It fails with fsm.ErrWrongState if
// the member still responds or its removal would cost the quorum.
func (c *Client) RemoveMember(ctx context.Context, nodeID string) error {
	if nodeID == "" {
		return invalid("the node ID is empty")
	}
	_, err := c.Do(ctx, Request{Method: "DELETE", Path: "/v1/members/" + PathEscape(nodeID), Query: timeoutQuery(ctx)}, nil)
	return err
}

// timeoutQuery passes the deadline of ctx to the node, a little early so that the
// node's explanation of a timeout still arrives.
func timeoutQuery(ctx context.Context) url.Values {
	deadline, ok := ctx.Deadline()
	if !ok {
		return nil
	}
	left := time.Until(deadline)
	left -= min(left/4, time.Second)
	return url.Values{"timeout": {min(max(left, time.Millisecond), maxTimeout).String()}}
}
