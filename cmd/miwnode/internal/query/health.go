package query

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func HealthCommand(a *cli.App) *cobra.Command {
	var ready, serving bool
	var healthAddr string
	cmd := &cobra.Command{
		Use: "health", Short: "Check whether a node is healthy or ready", Args: cli.NoArgs,
		Long: `Probe a node, for example in an image without curl. The exit code is 0 if /healthz
succeeds, and 1 if it fails or the node does not respond. --ready probes /readyz
instead, and --serving probes /servingz.

The probe goes to --health-addr if that is set, and otherwise to the API like any
other command. Flags take precedence over environment variables.`,
		Example: `  miwnode health
  miwnode health --ready --health-addr :7481`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			path, state := "/healthz", "healthy"
			switch {
			case ready && serving:
				return cli.UsageError(cmd, "give either --ready or --serving")
			case ready:
				path, state = "/readyz", "ready"
			case serving:
				path, state = "/servingz", "serving"
			}
			origin := "--health-addr"
			if !cmd.Flag("health-addr").Changed && !cmd.Flag("addr").Changed && !cmd.Flag("data-dir").Changed {
				origin = "MIW_HEALTH_ADDR"
				healthAddr, _ = a.LookupEnv(origin)
			}
			if healthAddr != "" && healthAddr != "off" {
				if cmd.Flag("addr").Changed {
					return cli.UsageError(cmd, "give either --addr or --health-addr")
				}
				host, port, err := settings.SplitHealthAddr(healthAddr)
				if err != nil {
					return cli.UsageError(cmd, "%s %v", origin, err)
				}
				if isWildcard(host) {
					host = "127.0.0.1"
				}
				u := url.URL{Scheme: "http", Host: net.JoinHostPort(host, port)} // escapes an IPv6 zone
				if err := cmd.Flags().Set("addr", u.String()); err != nil {
					return err
				}
			}
			return probe(a, cmd, path, state)
		},
	}
	cmd.Flags().BoolVar(&ready, "ready", false, "probe readiness instead of liveness")
	cmd.Flags().BoolVar(&serving, "serving", false, "probe readiness for traffic that needs no lease")
	cmd.Flags().StringVar(&healthAddr, "health-addr", "", "the node's --health-addr [$MIW_HEALTH_ADDR]")
	return cmd
}

func probe(a *cli.App, cmd *cobra.Command, path, state string) error {
	c, err := a.Client(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	var health wire.Health
	if _, err := a.Call(cmd.Context(), c, admin.Request{Method: "GET", Path: path}, &health); err != nil {
		return cli.WithExitCode(cli.ExitFailed, err) // Docker defines only 0 and 1 for health checks
	}
	if !health.OK {
		return fmt.Errorf("the server at %s is not a miwnode: check the address", c.Addr())
	}
	_, err = fmt.Fprintln(a.Stdout, state)
	return err
}

func isWildcard(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}
