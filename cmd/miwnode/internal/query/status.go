// Package query has the commands that show the state of a cluster, such as status, leases and why,
// with their subcommands.
package query

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/describe"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
	"github.com/miwnode/miwnode/node"
)

func StatusCommand(a *cli.App) *cobra.Command {
	return a.NewReadCommand(cli.ReadCommand{
		Use: "status", Short: "Show the status of a node and its cluster",
		Example: `  miwnode status
  miwnode status -o json
  miwnode status --addr http://127.0.0.1:7480`,
		Path: "/v1/status",
		Show: func(raw []byte) error {
			var s struct {
				wire.Status
				wire.Attention
				Unavailable    []string `json:"unavailable_voters"`
				Warnings       []string `json:"warnings"`
				Rollback       string   `json:"rollback"`
				RollbackReason string   `json:"rollback_reason"`

				Paused []wire.PausedSingleton `json:"paused_singletons"`
			}
			if err := json.Unmarshal(raw, &s); err != nil {
				return err
			}
			ready := "yes"
			if !s.Ready {
				ready = "no: " + strings.TrimPrefix(s.ReadyReason, "not_ready: ")
			}
			quorum := fmt.Sprintf("yes, %d of %d voters alive", s.Quorum.Alive, s.Quorum.Voters)
			if !s.Quorum.OK {
				quorum = fmt.Sprintf("NO, %d of %d voters alive", s.Quorum.Alive, s.Quorum.Voters)
			}
			if len(s.Unavailable) > 0 {
				quorum += "; unavailable: " + strings.Join(s.Unavailable, ", ")
			}
			t := cli.NewTable(a.Stdout, "node", s.NodeID)
			t.Row("role", s.Role)
			t.Row("ready", ready)
			if !strings.Contains(ready, s.RecoveryWait) {
				t.Row("recovery", s.RecoveryWait)
			}
			t.Row("draining", map[bool]string{true: "yes", false: "no"}[s.Draining])
			t.Row("quorum", quorum)
			t.Row("tolerance", toleranceText(s.Quorum))
			t.Row("leader", s.LeaderID)
			t.Row("term", s.Term)
			t.Row("revision", s.Revision)
			t.Row("committed", s.CommitIndex)
			t.Row("applied", s.AppliedIndex)
			t.Row("instance", s.InstanceID)
			t.Row("boot", s.Boot)
			t.Row("cluster", s.ClusterID)
			t.Row("generation", s.Generation)
			if !s.LastRecovery.At.IsZero() {
				t.Row("recovered", recoveryText(s.LastRecovery))
			}
			t.Row("version", s.Version)
			t.Row("rollback", rollbackText(s.Rollback, s.RollbackReason))
			for _, w := range s.Warnings {
				t.Row("warning", w)
			}
			for _, p := range s.Paused {
				t.Row("paused", describe.Pause(p))
			}
			t.Row("attention", attentionSummary(s.Attention))
			if err := t.Flush(); err != nil || len(s.Items) == 0 {
				return err
			}
			fmt.Fprintln(a.Stdout)
			t = cli.NewTable(a.Stdout, "KIND", "KEY", "SINCE", "DETAIL")
			for _, item := range s.Items {
				if item.Name != "" {
					item.Key += " (" + item.Name + ")"
				}
				t.Row(item.Kind, item.Key, item.Since, item.Detail)
			}
			return t.Flush()
		},
	})
}

// rollbackText says which releases of miwnode can run in the cluster. It omits the status
// "impossible", which is normal outside an upgrade and says nothing about the application.
func rollbackText(status, reason string) string {
	if status == "impossible" {
		return reason
	}
	return status + ": " + reason
}

// recoveryText describes an automatic recovery and the writes that it lost.
func recoveryText(r wire.Recovery) string {
	lost := "its last contact with a leader is unknown, and later writes are lost"
	if !r.LastLeaderContact.IsZero() {
		lost = fmt.Sprintf("writes after its last contact with a leader, at %s, are lost", cli.Cell(r.LastLeaderContact))
	}
	return fmt.Sprintf("automatically at %s from node %s; %s", cli.Cell(r.At), r.NodeID, lost)
}

// attentionSummary counts the work that needs attention by kind.
func attentionSummary(a wire.Attention) string {
	var counts []string
	for _, kind := range slices.Sorted(maps.Keys(a.Counts)) {
		if n := a.Counts[kind]; n > 0 {
			counts = append(counts, fmt.Sprintf("%d %s", n, kind))
		}
	}
	text := cmp.Or(strings.Join(counts, ", "), "none")
	if len(a.Items) < a.Total {
		text += fmt.Sprintf("; %d are listed", len(a.Items))
	}
	return text
}

// toleranceText describes how many more voters can fail.
func toleranceText(q wire.Quorum) string {
	switch n := node.Quorum(q).FailureTolerance(); {
	case !q.OK:
		return "none: there is no quorum"
	case n == 1:
		return "1 more voter can fail"
	default:
		return fmt.Sprintf("%d more voters can fail", n)
	}
}
