package api

import (
	"context"
	"net/http"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// leaveTimeout is the default timeout of a leave. It covers the default drain and kill
// timeouts several times over.
const leaveTimeout = 2 * time.Minute

// checkNodeRequest checks a request that stops this node. A proxy may have chosen the node.
func (c *call) checkNodeRequest() error {
	if want := c.r.Header.Get(apiclient.NodeHeader); want != "" && want != c.node.ID() {
		return fsm.Errorf(fsm.CodeWrongState, "the request for node %q reached node %s: use the node's own address or socket", want, c.node.ID())
	}
	return decodeJSON(c.body, &struct{}{})
}

// leave drains this node and removes it from the cluster.
func (c *call) leave() (any, int, error) {
	if err := c.checkNodeRequest(); err != nil {
		return nil, 0, err
	}
	// A successful leave stops the server, which cancels its requests. That must
	// not turn the result into "uncertain".
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.context()), c.timeoutOr(leaveTimeout))
	defer cancel()
	return nil, http.StatusNoContent, c.node.Leave(ctx)
}

// rejoin makes a node whose cluster has lost to a rival join the winner. It needs no quorum.
// The server that a rejoin stops still sends this response.
func (c *call) rejoin() (any, int, error) {
	if err := c.checkNodeRequest(); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, c.node.Rejoin()
}

// removeMember removes a member that is gone.
func (c *call) removeMember() (any, int, error) {
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	return nil, http.StatusNoContent, c.node.RemoveMember(c.context(), c.r.PathValue("id"))
}

// finalizeUpgrade raises the cluster to this node's newest state version, and returns the status.
func (c *call) finalizeUpgrade() (any, int, error) {
	if err := decodeJSON(c.body, &struct{}{}); err != nil {
		return nil, 0, err
	}
	if err := c.node.FinalizeUpgrade(c.context()); err != nil {
		return nil, 0, err
	}
	return c.status()
}
