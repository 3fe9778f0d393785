package operate

import (
	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func UpgradeCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Finish an upgrade of miwnode",
		Long: `After an upgrade, the cluster keeps its state version for --upgrade-delay, so that
you can roll back. miwnode status shows whether that is still possible.`,
		Example: `  miwnode upgrade finalize`,
		Args:    cli.SubcommandOnly,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(&cobra.Command{
		Use: "finalize", Short: "Move to the newest state version now, which rules out a rollback",
		Long: `Move the cluster to the newest state version without waiting for --upgrade-delay.
Releases without that version can then no longer run in it. This cannot be undone.

Nothing changes if a member runs an older release or does not respond.`,
		Example: `  miwnode upgrade finalize`,
		Args:    cli.NoArgsWithAdvice("the cluster moves to the newest state version of the addressed node"),
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			var s wire.Status
			_, err := a.Call(cmd.Context(), c, admin.Request{Method: "POST", Path: "/v1/upgrade/finalize"}, &s)
			if err != nil {
				return err
			}
			return a.PrintLine("the upgrade is final: the cluster is at state version %d", s.Version)
		}),
	})
	return cmd
}
