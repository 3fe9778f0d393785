// Package setup has keygen and cert, which create the secrets of a cluster.
package setup

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/transport"
)

func KeygenCommand(a *cli.App) *cobra.Command {
	var out string
	cmd := &cobra.Command{
		Use: "keygen", Short: "Generate a cluster secret, API token or gossip key", Args: cli.NoArgs,
		Long: `Generate 32 random bytes in base64, for use as a cluster secret, an API token or a
gossip key. Generate a new value for each purpose and each cluster.

Give every node the same secret, with start --secret-file or in MIW_SECRET. Anyone
who has the secret can act as any node.

A secret file may hold several lines: the first is used and all are accepted.
Running nodes reload the file every second. To rotate the secret without downtime,
complete each of these steps on all nodes before the next: append the new secret,
move it to the top, remove the old one. A token file may hold several lines too; a
node reloads it at SIGHUP.`,
		Example: `  miwnode keygen --out miw.secret         # for start --secret-file
  (echo; miwnode keygen) >> miw.secret    # the first step of a rotation
  miwnode keygen --out api.token          # for start --api-token-file`,
		RunE: func(_ *cobra.Command, _ []string) error {
			key := transport.NewGossipKey()
			if out != "" {
				if err := transport.WriteGossipKey(out, key); err != nil {
					return err
				}
				return a.PrintLine("wrote %s", out)
			}
			a.RestrictStdout()
			_, err := fmt.Fprintln(a.Stdout, transport.EncodeGossipKey(key))
			return err
		},
	}
	cmd.Flags().StringVar(&out, "out", "", "write to this new file (mode 0600) instead of standard output")
	return cmd
}
