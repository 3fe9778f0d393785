package admin

import (
	"context"
	"net/url"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/wire"
)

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
		return fsm.Errorf(fsm.CodeInvalidArgument, "the node ID is empty")
	}
	_, err := c.Do(ctx, Request{Method: "DELETE", Path: "/v1/members/" + url.PathEscape(nodeID), Query: timeoutQuery(ctx)}, nil)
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
	return url.Values{"timeout": {min(max(left, time.Millisecond), wire.MaxTimeout).String()}}
}
