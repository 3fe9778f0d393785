package setup

import (
	"path/filepath"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/transport"
)

func CertCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "cert", Short: "Create a CA and node certificates for TLS",
		Example: `  miwnode cert ca --out pki
  miwnode cert node --ca pki --id node-1 --host 10.0.0.5 --out pki/node-1`,
		Args: cli.SubcommandOnly,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(certCACommand(a), certNodeCommand(a))
	return cmd
}

func certCACommand(a *cli.App) *cobra.Command {
	var out string
	cmd := &cobra.Command{
		Use: "ca", Short: "Create a certificate authority (CA)", Args: cli.NoArgs,
		Long: `Create a certificate authority (CA) that is valid for 10 years. Every node needs
ca.crt. ca.key signs node certificates; do not copy it to the nodes. Existing files
are not overwritten.`,
		Example: "  miwnode cert ca --out pki",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if out == "" {
				return cli.UsageError(cmd, "--out is missing")
			}
			if err := transport.NewCA(out); err != nil {
				return err
			}
			return printWritten(a, out, transport.CACertFile, transport.CAKeyFile)
		},
	}
	cmd.Flags().StringVar(&out, "out", "", "output directory")
	return cmd
}

func certNodeCommand(a *cli.App) *cobra.Command {
	var ca, id, out string
	var hosts, uris []string
	cmd := &cobra.Command{
		Use: "node", Short: "Create a node certificate", Args: cli.NoArgs,
		Long: `Create node.crt, node.key and a copy of ca.crt. The certificate is valid for 5
years, and only for the node that is started with the same --id. To renew it, create
a new one in another directory and replace the old files. A running node reloads
them automatically.

If the nodes are started with --tls-shared-name NAME, one certificate created with
--host NAME serves all of them, regardless of its --id. The CA may come from another
tool; its key can be in PKCS #8, PKCS #1 or SEC 1 format. A cluster that uses
--secret-file needs no certificates.`,
		Example: `  # once for the cluster
  miwnode cert ca --out pki
  miwnode keygen --out gossip.key

  # for each node
  miwnode cert node --ca pki --id node-1 --host 10.0.0.5 --host node-1.example.org --out pki/node-1
  miwnode start --id node-1 --bind 10.0.0.5:7400 --gossip-key-file gossip.key \
    --bootstrap-expect 3 --join 10.0.0.5,10.0.0.6,10.0.0.7 \
    --tls-ca pki/node-1/ca.crt --tls-cert pki/node-1/node.crt --tls-key pki/node-1/node.key`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for _, f := range []struct{ name, value string }{{"--ca", ca}, {"--id", id}, {"--out", out}} {
				if f.value == "" {
					return cli.UsageError(cmd, "%s is missing", f.name)
				}
			}
			if strings.ContainsFunc(id, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }) {
				return cli.UsageError(cmd, "--id is %q: it must not contain white space or control characters", id)
			}
			if len(hosts) == 0 {
				return cli.UsageError(cmd, "--host is missing: list every host name and address at which the node is reached")
			}
			for _, uri := range uris {
				if !strings.Contains(uri, "://") {
					return cli.UsageError(cmd, "--uri is %q: it must look like spiffe://example.org/miwnode", uri)
				}
			}
			for _, host := range hosts {
				if strings.Contains(host, "://") {
					return cli.UsageError(cmd, "--host is %q: give only the host, or use --uri", host)
				}
			}
			if err := transport.NewNodeCert(ca, id, append(hosts, uris...), out); err != nil {
				return err
			}
			return printWritten(a, out, transport.NodeCertFile, transport.NodeKeyFile, transport.CACertFile)
		},
	}
	cmd.Flags().StringVar(&ca, "ca", "", "directory with ca.crt and ca.key")
	cmd.Flags().StringVar(&id, "id", "", "node ID, as given to start --id")
	cmd.Flags().StringArrayVar(&hosts, "host", nil, "DNS name, wildcard or IP address of the node (repeatable)")
	cmd.Flags().StringArrayVar(&uris, "uri", nil, "additional URI name, such as a SPIFFE ID (repeatable)")
	cmd.Flags().StringVar(&out, "out", "", "output directory")
	return cmd
}

func printWritten(a *cli.App, dir string, files ...string) error {
	for _, f := range files {
		if err := a.PrintLine("wrote %s", filepath.Join(userpath.Resolve(dir), f)); err != nil {
			return err
		}
	}
	return nil
}
