package operate

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func StepDownCommand(a *cli.App) *cobra.Command {
	var req wire.StepDownRequest
	cmd := &cobra.Command{
		Use: "step-down", Short: "Transfer Raft leadership to another voter", Args: cli.NoArgs,
		Long: `Transfer Raft leadership to another voter. Leases are not affected, because they do
not depend on which node is the leader.`,
		Example: `  miwnode step-down
  miwnode step-down --to node-2`,
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			if req.To != "" {
				leads, err := isLeader(cmd.Context(), a, c, req.To)
				if err != nil {
					return err
				}
				if leads {
					return a.PrintLine("%s is already the leader; nothing to do", req.To)
				}
			}
			if _, err := a.Call(cmd.Context(), c, admin.Request{Method: "POST", Path: "/v1/raft/step-down", Body: req}, nil); err != nil {
				return err
			}
			return a.PrintLine("the leader is stepping down; miwnode status shows the new leader")
		}),
	}
	cmd.Flags().StringVar(&req.To, "to", "", "node to transfer leadership to (default: the most up-to-date voter)")
	cli.CompleteFlag(cmd, "to", lookup.CompleteNodes(a))
	return cmd
}

// isLeader reports whether node is the leader. It returns an error if node is not a
// member.
func isLeader(ctx context.Context, a *cli.App, c *admin.Client, node string) (leads bool, err error) {
	found := false
	err = cli.EachPage(ctx, a, c, "/v1/members", nil, func(page wire.Members) string {
		for _, m := range page.Members {
			if m.NodeID == node {
				found, leads = true, m.Leader
				return ""
			}
		}
		return page.Next
	})
	if err == nil && !found {
		err = fsm.Errorf(fsm.CodeNotFound, "no node %q; see miwnode members", node)
	}
	return leads, err
}
