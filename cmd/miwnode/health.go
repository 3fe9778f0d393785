package main

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/node"
)

func (a *app) healthCommand() *cobra.Command {
	var ready bool
	var healthAddr string
	cmd := &cobra.Command{
		Use: "health", Short: "Probe a node: exit 0 if it is healthy, or ready, and 1 if not", Args: noArgs,
		Long: `Probe a node, for images without curl. The exit code is 0 if /healthz (with
--ready: /readyz) succeeds, and 1 if it fails or the node does not respond.

The probe goes to --health-addr if that is set, and otherwise to the API like any
other command. Flags take precedence over environment variables.`,
		Example: `  miwnode health
  miwnode health --ready --health-addr :7481`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			origin := "--health-addr"
			if !cmd.Flag("health-addr").Changed && !cmd.Flag("addr").Changed && !cmd.Flag("data-dir").Changed {
				origin = "MIW_HEALTH_ADDR"
				healthAddr, _ = a.lookupEnv(origin)
			}
			if healthAddr != "" && healthAddr != "off" {
				if cmd.Flag("addr").Changed {
					return usage(cmd, "give either --addr or --health-addr")
				}
				host, port, err := splitHealthAddr(healthAddr)
				if err != nil {
					return usage(cmd, "%s %v", origin, err)
				}
				if isWildcard(host) {
					host = "127.0.0.1"
				}
				if err := cmd.Flags().Set("addr", "http://"+net.JoinHostPort(host, port)); err != nil {
					return err
				}
			}
			return a.probe(cmd, ready)
		},
	}
	cmd.Flags().BoolVar(&ready, "ready", false, "probe readiness instead of liveness")
	cmd.Flags().StringVar(&healthAddr, "health-addr", "", "the node's --health-addr [$MIW_HEALTH_ADDR]")
	return cmd
}

func (a *app) probe(cmd *cobra.Command, ready bool) error {
	path, state := "/healthz", "healthy"
	if ready {
		path, state = "/readyz", "ready"
	}
	c, err := a.client(cmd)
	if err != nil {
		return err
	}
	defer c.Close()
	var health api.Health
	if _, err := a.call(cmd.Context(), c, api.Request{Method: "GET", Path: path}, &health); err != nil {
		return &exitError{exitFailed, err} // Docker defines only 0 and 1 for health checks
	}
	if !health.OK {
		return fmt.Errorf("the server at %s is not a miwnode: check the address", c.Addr())
	}
	_, err = fmt.Fprintln(a.stdout, state)
	return err
}

// healthAddr returns the setting --health-addr.
func (b *builder) healthAddr() string {
	addr := b.text("health-addr")
	if addr == "" || addr == "off" {
		return ""
	}
	host, healthPort, err := splitHealthAddr(addr)
	if err != nil {
		b.fault("health-addr", "%v", err)
		return ""
	}
	for _, other := range [][2]string{{"bind", cmp.Or(b.text("bind"), node.DefaultBind)}, {"api", b.text("api")}} {
		otherHost, _, _ := net.SplitHostPort(other[1])
		if port(other[1]) == healthPort && (host == otherHost || !isSpecificIP(host) || !isSpecificIP(otherHost)) {
			b.fault("health-addr", "is %s: --%s (%s) uses that port, choose another", addr, other[0], other[1])
		}
	}
	return addr
}

func splitHealthAddr(addr string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(addr)
	number, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || portErr != nil {
		return "", "", fmt.Errorf("is %q: it must be host:port or :port, such as :7481", addr)
	}
	return host, strconv.FormatUint(number, 10), nil
}

func isWildcard(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

func isSpecificIP(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsUnspecified()
}
