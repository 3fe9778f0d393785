package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func (a *app) stepDownCommand() *cobra.Command {
	var req wire.StepDownRequest
	cmd := &cobra.Command{
		Use: "step-down", Short: "Transfer Raft leadership to another voter", Args: cli.NoArgs,
		Long: `Transfer Raft leadership to another voter. Leases are not affected, because they do
not depend on which node is the leader.`,
		Example: `  miwnode step-down
  miwnode step-down --to node-2`,
		RunE: a.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			if req.To != "" {
				leads, err := a.isLeader(cmd.Context(), c, req.To)
				if err != nil {
					return err
				}
				if leads {
					return a.printLine("%s is already the leader; nothing to do", req.To)
				}
			}
			if _, err := a.call(cmd.Context(), c, admin.Request{Method: "POST", Path: "/v1/raft/step-down", Body: req}, nil); err != nil {
				return err
			}
			return a.printLine("the leader is stepping down; miwnode status shows the new leader")
		}),
	}
	cmd.Flags().StringVar(&req.To, "to", "", "node to transfer leadership to (default: the most up-to-date voter)")
	a.completeFlag(cmd, "to", a.completeNodes)
	return cmd
}

// isLeader reports whether node is the leader. It returns an error if node is not a
// member.
func (a *app) isLeader(ctx context.Context, c *admin.Client, node string) (leads bool, err error) {
	found := false
	err = eachPage(ctx, a, c, "/v1/members", nil, func(page wire.Members) string {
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
