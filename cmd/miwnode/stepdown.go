package main

import (
	"context"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/fsm"
)

func (a *app) stepDownCommand() *cobra.Command {
	var req api.StepDownRequest
	cmd := &cobra.Command{
		Use: "step-down", Short: "Transfer Raft leadership to another voter", Args: cmdutil.NoArgs,
		Long: `Transfer Raft leadership to another voter. Leases are not affected, because they do
not depend on which node is the leader.`,
		Example: `  miwnode step-down
  miwnode step-down --to node-2`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if req.To != "" {
				leads, err := a.isLeader(cmd.Context(), c, req.To)
				if err != nil {
					return err
				}
				if leads {
					return a.printLine("%s is already the leader; nothing to do", req.To)
				}
			}
			if _, err := a.call(cmd.Context(), c, api.Request{Method: "POST", Path: "/v1/raft/step-down", Body: req}, nil); err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.stdout, "the leader is stepping down; miwnode status shows the new leader")
			return err
		},
	}
	cmd.Flags().StringVar(&req.To, "to", "", "node to transfer leadership to (default: the most up-to-date voter)")
	a.completeFlag(cmd, "to", a.completeNodes)
	return cmd
}

// isLeader reports whether node is the leader. It returns an error if node is not a
// member.
func (a *app) isLeader(ctx context.Context, c *api.Client, node string) (bool, error) {
	for after := ""; ; {
		var page api.Members
		q := url.Values{}
		if after != "" {
			q.Set("after", after)
		}
		if _, err := a.call(ctx, c, api.Request{Method: "GET", Path: "/v1/members", Query: q}, &page); err != nil {
			return false, err
		}
		for _, m := range page.Members {
			if m.NodeID == node {
				return m.Leader, nil
			}
		}
		if after = page.Next; after == "" {
			return false, fsm.Errorf(fsm.CodeNotFound, "no node %q; see miwnode members", node)
		}
	}
}
