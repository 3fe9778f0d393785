package main

import (
	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
)

func completionCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "completion bash|zsh|fish|powershell", Short: "Generate a shell completion script",
		Example: `  source <(miwnode completion bash)
  miwnode completion fish > ~/.config/fish/completions/miwnode.fish`,
		Args:      cli.ExactArgs(1, "the shell (bash, zsh, fish or powershell)"),
		ValidArgs: []string{"bash", "zsh", "fish", "powershell"},
		RunE: func(cmd *cobra.Command, args []string) error {
			root := cmd.Root()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(a.Stdout, true)
			case "zsh":
				return root.GenZshCompletion(a.Stdout)
			case "fish":
				return root.GenFishCompletion(a.Stdout, true)
			case "powershell":
				return root.GenPowerShellCompletionWithDesc(a.Stdout)
			}
			return cli.UsageError(cmd, "unknown shell %q: it must be bash, zsh, fish or powershell", args[0])
		},
	}
}
