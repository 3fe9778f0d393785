package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/cmdutil"
	"github.com/miwnode/miwnode/transport"
)

func (a *app) keygenCommand() *cobra.Command {
	var out string
	cmd := &cobra.Command{
		Use: "keygen", Short: "Make a cluster secret, an API token or a gossip key: 32 random bytes in base64", Args: cmdutil.NoArgs,
		Long: `Make a cluster secret, an API token or a gossip key: 32 random bytes in base64.
Make a new one for each purpose and each cluster.

Give every node the same secret, as start --secret-file or in MIW_SECRET. Whoever has
it can act as any node. A secret file may hold several lines: the first is used and
all are accepted. To rotate without downtime, make each of these changes on all nodes
before the next: add the new secret as the last line, move it to the top, remove the
old one. Running nodes reload the file every second.`,
		Example: `  miwnode keygen --out miw.secret     # for start --secret-file
  (echo; miwnode keygen) >> miw.secret   # the first step of a rotation
  miwnode keygen --out api.token         # for start --api-token-file`,
		RunE: func(_ *cobra.Command, _ []string) error {
			key := transport.NewGossipKey()
			if out != "" {
				if err := transport.WriteGossipKey(out, key); err != nil {
					return err
				}
				return a.printLine("wrote %s", out)
			}
			_, err := fmt.Fprintln(a.stdout, transport.EncodeGossipKey(key))
			return err
		},
	}
	cmd.Flags().StringVar(&out, "out", "", "write it to this new file (mode 0600) instead of printing it")
	return cmd
}
