package operate

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// leaveTimeout replaces the default of --timeout for leave, which waits for a drain.
const leaveTimeout = 2 * time.Minute

func LeaveCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "leave", Short: "Drain a node, remove it from the cluster and stop it",
		Long: `Drain the addressed node, remove it from the cluster and stop it, even if that takes
the cluster below --min-voters. Use this command to retire a node permanently; a
restart or a deploy needs only SIGTERM. For a node that is already gone, use miwnode
members remove.

Nothing changes if the node is the only member, or if its removal would break the
quorum.

The command returns when the removal has committed. It waits for 2m unless --timeout
is set; after a timeout the node continues to leave. If a supervisor restarts the
node within 10m, it joins again without a vote, and its next stop removes it.`,
		Example: `  miwnode leave --data-dir n3
  miwnode leave --addr http://127.0.0.1:7480 --timeout 10m`,
		Args: cli.NoArgsWithAdvice("select the node with --addr or --data-dir, or use miwnode members remove if it is gone"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			id, err := postToNode(a, cmd, "/v1/leave", leaveTimeout, "miwnode members on another node shows whether it has left")
			if err != nil {
				return err
			}
			return a.PrintLine("%s has left the cluster and is stopping", id)
		},
	}
}

func RejoinCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "rejoin", Short: "Make a node whose cluster has lost to a rival join the winner",
		Long: `When two clusters find each other through their --join addresses, one of them loses
and stops its work. Run this command on each node of the loser; miwnode status shows
whether a node needs it. A node with --ephemeral rejoins by itself.

The node restarts in place, keeps its old files in a subdirectory of its data
directory, and joins the winner as an empty node. The groups, workers and history of
the loser are not merged into the winner.

The command needs no quorum, and returns before the restart. Nothing changes if the
node's cluster has not lost to a rival.`,
		Example: `  miwnode rejoin --data-dir n3`,
		Args:    cli.NoArgsWithAdvice("select the node with --addr or --data-dir"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			id, err := postToNode(a, cmd, "/v1/rejoin", a.Timeout, "miwnode status shows whether it has rejoined")
			if err != nil {
				return err
			}
			return a.PrintLine("%s is restarting to join the cluster that won", id)
		},
	}
}

// postToNode sends a request that stops the addressed node, and returns the node's ID. The timeout
// applies unless --timeout is set. The hint tells how to find the outcome if the response is lost.
func postToNode(a *cli.App, cmd *cobra.Command, path string, timeout time.Duration, hint string) (string, error) {
	c, err := a.Client(cmd)
	if err != nil {
		return "", err
	}
	defer c.Close()
	id, err := addressedNode(a, cmd, c)
	if err != nil {
		return "", err
	}
	if !a.TimeoutGiven(cmd) {
		a.Timeout = timeout
	}
	_, err = a.Call(cmd.Context(), c, admin.Request{Method: "POST", Path: path, Node: id}, nil)
	if lost, ok := errors.AsType[*apiclient.UnreachableError](err); ok && lost.Sent {
		err = fsm.Errorf(fsm.CodeUncertain, "no response from node %s (%v): %s", id, lost.Err, hint)
	}
	return id, err
}

// poolProbes is how many requests must reach the same node before a URL counts as its address.
const poolProbes = 8

// addressedNode returns the ID of the node at the client's address, and fails if it finds several.
func addressedNode(a *cli.App, cmd *cobra.Command, c *admin.Client) (id string, err error) {
	for range poolProbes {
		var s wire.Status
		if _, err := a.Call(cmd.Context(), c, admin.Request{Method: "GET", Path: "/v1/status"}, &s); err != nil || !cli.IsURL(c.Addr()) {
			return s.NodeID, err
		}
		if id != "" && id != s.NodeID {
			return "", cli.UsageError(cmd, "%s leads to several nodes, such as %s and %s: use the node's own address or socket", c.Addr(), id, s.NodeID)
		}
		id = s.NodeID
		c.Close() // a load balancer may choose a node for each connection
	}
	return id, nil
}
