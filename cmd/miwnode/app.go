package main

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/bench"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/demo"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/server"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// app holds the process environment and the global flags of one invocation.
type app struct {
	process

	addr      string
	dataDir   string
	timeout   time.Duration
	tokenFile string
	tlsCA     string
	output    string

	changes bool // the command changes the cluster, based on what it reads
}

const defaultTimeout = 5 * time.Second

// root builds the command tree. Every top-level command is registered here.
func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "miwnode",
		Short: "Distributed leases with one owner per key",
		Long: `miwnode runs a piece of work on exactly one replica of a service, and moves it to
another after a crash, a partition or a deploy. It needs no database or other service.

First steps:

  miwnode demo                                  watch three nodes fail over, with no setup
  miwnode start --singleton mailer=./mailer     run a node, and a command on one node only
  miwnode exec --key nightly -- ./report.sh     run a command under a lock
  miwnode status                                is the cluster healthy, and all work running?
  miwnode leases                                who runs what?
  miwnode ui                                    open the dashboard

The commands call the node whose data directory is --data-dir, also if that node is
embedded in a Go service. The manual begins at
https://github.com/miwnode/miwnode/blob/main/docs/quickstart.md.`,
		Version:       versionLine(),
		Example:       `  miwnode status --data-dir /var/lib/miwnode`,
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmd.Help()
		},
	}
	root.SuggestionsMinimumDistance = 2
	root.SetFlagErrorFunc(flagError)
	flags := root.PersistentFlags()
	flags.StringVar(&a.addr, "addr", "", "address of the node: a Unix socket as PATH or unix://PATH, or an http(s) URL (default: miw.sock in --data-dir) [$MIW_ADDR]")
	flags.StringVar(&a.dataDir, "data-dir", settings.DefaultDataDir, "data directory of the node [$MIW_DATA_DIR]")
	flags.DurationVar(&a.timeout, "timeout", defaultTimeout, "timeout for each request [$MIW_TIMEOUT]")
	flags.StringVar(&a.tokenFile, "api-token-file", "", "file with the API token, for requests over TCP [$MIW_API_TOKEN_FILE]")
	flags.StringVar(&a.tlsCA, "tls-ca", "", "PEM file with the CA certificate that verifies an https node [$MIW_TLS_CA]")

	root.AddGroup(
		&cobra.Group{ID: "run", Title: "Run commands:"},
		&cobra.Group{ID: "read", Title: "Query commands:"},
		&cobra.Group{ID: "operate", Title: "Management commands:"},
		&cobra.Group{ID: "prove", Title: "Test commands:"},
		&cobra.Group{ID: "prepare", Title: "Setup commands:"},
	)
	group := func(id string, cmds ...*cobra.Command) {
		for _, c := range cmds {
			c.GroupID = id
			root.AddCommand(c)
		}
	}
	group("run", demo.Command(), a.execCommand())
	group("read", a.statusCommand(), a.membersCommand(), a.instancesCommand(), a.leasesCommand(), a.groupsCommand(), a.workersCommand("workers", "  miwnode workers"), a.schedulesCommand(), a.jobsCommand(), a.historyCommand(), a.eventsCommand(), a.whyCommand(), a.planCommand())
	group("operate", a.workerCommand(), a.drainCommand(), a.undrainCommand(), a.cordonCommand(), a.uncordonCommand(), a.moveCommand(), a.pinCommand(), a.unpinCommand(), a.pauseCommand(), a.resumeCommand(), a.triggerCommand(), a.forgetCommand(), a.revokeCommand(), a.checkpointCommand(), a.stepDownCommand())
	group("read", a.healthCommand(), a.uiCommand())
	group("operate", a.leaveCommand(), a.rejoinCommand(), a.upgradeCommand(), a.backupCommand(), a.restoreCommand(), a.recoverCommand(), a.inspectCommand())
	group("prove", bench.Command(), a.tortureCommand())
	group("prepare", a.keygenCommand(), a.certCommand(), a.versionCommand(), a.completionCommand())
	acceptDays(root)
	group("run", server.Command(a.lookupEnv, a.environ, a.addWork)) // it parses its own durations, along with those of its file
	root.SetHelpCommand(helpCommand())
	root.SetHelpCommandGroupID("prepare")
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		help(cmd, args)
		if cmd == root {
			fmt.Fprintf(cmd.OutOrStdout(), "\n%s\n", exitCodesHelp)
		}
	})
	root.SetVersionTemplate("{{.Version}}\n")
	for _, c := range root.Commands() {
		if _, calls := clientGroups[c.GroupID]; !calls && c.Name() != "exec" {
			hideClientFlags(c)
		}
	}
	root.CompletionOptions.DisableDefaultCmd = true
	return root
}

// exitCodesHelp ends the help of the root command.
const exitCodesHelp = `Exit codes:

  0         success
  1         failure
  2         invalid usage or configuration
  69        node unreachable or not ready, socket permission denied, no quorum, or outcome uncertain
  75        lease lost or moved, or work that did not stop
  124       wait timed out
  130, 143  stopped by SIGINT or SIGTERM

miwnode exec also returns the exit code of its command.`

// clientGroups are the IDs of the help groups whose commands call a node.
var clientGroups = map[string]struct{}{"read": {}, "operate": {}}

// isChange reports whether cmd is a management command, and not one of their queries.
func isChange(cmd *cobra.Command) bool {
	operates := cmd.GroupID == "operate" || cmd.HasParent() && cmd.Parent().GroupID != ""
	return operates && cmd.Flag("consistency") == nil
}

// subcommandOnly refuses the arguments of a command that only has subcommands.
func subcommandOnly(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return cli.UnknownCommand(cmd, args[0])
	}
	return nil
}

// noArgs refuses any argument, with advice on what to do instead.
func noArgs(advice string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return cli.UsageError(cmd, "unexpected argument %q: %s", args[0], advice)
		}
		return nil
	}
}

// outputFlag declares -o, and makes cmd check its value before it runs.
func (a *app) outputFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVarP(&a.output, "output", "o", "", usage)
	cli.CompleteWords(cmd, "output", "json")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if a.output != "" && a.output != "json" {
			return cli.UsageError(cmd, "-o is %q: it must be json", a.output)
		}
		return nil
	}
}

// hideClientFlags hides the global flags from the help of a command that calls no node.
func hideClientFlags(cmd *cobra.Command) {
	cmd.SetHelpFunc(func(c *cobra.Command, args []string) {
		inherited := c.InheritedFlags()
		inherited.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
		defer inherited.VisitAll(func(f *pflag.Flag) { f.Hidden = false })
		c.Root().HelpFunc()(c, args)
	})
}

// helpCommand returns "help COMMAND". Unlike cobra's default, it fails for an unknown
// command.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [COMMAND]", Short: "Show help for a command", Example: "  miwnode help exec",
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
			if at, _, err := cmd.Root().Find(args); err == nil {
				for _, sub := range at.Commands() {
					if sub.IsAvailableCommand() {
						names = append(names, sub.Name())
					}
				}
			}
			return names, cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			at, rest, err := cmd.Root().Find(args)
			if err != nil || len(rest) > 0 {
				return cli.UnknownCommand(cmd.Root(), strings.Join(args, " "))
			}
			at.InitDefaultHelpFlag()
			at.InitDefaultVersionFlag()
			return at.Help()
		},
	}
}

// applyEnv sets each global flag that was not given from its environment variable.
func (a *app) applyEnv(cmd *cobra.Command) error {
	for name, env := range map[string]string{
		"addr": "MIW_ADDR", "data-dir": "MIW_DATA_DIR", "timeout": "MIW_TIMEOUT",
		"api-token-file": "MIW_API_TOKEN_FILE", "tls-ca": "MIW_TLS_CA",
	} {
		flag := cmd.Flag(name)
		if value, ok := a.lookupEnv(env); ok && flag != nil && !flag.Changed {
			if err := flag.Value.Set(value); err != nil {
				return cli.UsageError(cmd, "%s is %q: %v", env, value, err)
			}
		}
	}
	a.addr = strings.Replace(a.addr, "unix://~", "~", 1)
	for name, path := range map[string]*string{"addr": &a.addr, "data-dir": &a.dataDir, "api-token-file": &a.tokenFile, "tls-ca": &a.tlsCA} {
		expanded, note, err := userfile.ExpandHome(*path, a.lookupEnv)
		if err != nil {
			return cli.UsageError(cmd, "--%s is %q: %v", name, *path, err)
		}
		if *path = userpath.Resolve(expanded); note != "" {
			a.note("--%s: %s", name, note)
		}
	}
	if a.timeout <= 0 {
		return cli.UsageError(cmd, "--timeout is %v: it must be positive", a.timeout)
	}
	return nil
}

// client returns an API client for the node that the global flags select.
func (a *app) client(cmd *cobra.Command) (*admin.Client, error) {
	if err := a.applyEnv(cmd); err != nil {
		return nil, err
	}
	return a.connect(cmd)
}

// withClient returns a RunE function that calls run with a client.
func (a *app) withClient(run func(cmd *cobra.Command, c *admin.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := a.client(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd, c, args)
	}
}

// connect is client for a caller that has called applyEnv.
func (a *app) connect(cmd *cobra.Command) (*admin.Client, error) {
	a.changes = isChange(cmd)
	cfg := admin.Config{Addr: a.addr, TLSCA: a.tlsCA}
	if cfg.Addr == "" {
		cfg.Addr = filepath.Join(a.dataDir, api.SocketName)
	}
	if a.tokenFile != "" {
		token, err := api.ReadToken(a.tokenFile)
		if err != nil {
			return nil, cli.UsageError(cmd, "--api-token-file: %v", err)
		}
		cfg.Token = token
	}
	if apiclient.LacksScheme(cfg.Addr) {
		return nil, cli.UsageError(cmd, "--addr is %q: did you mean http://%s or https://%s?", cfg.Addr, cfg.Addr, cfg.Addr)
	}
	c, err := admin.NewClient(cfg)
	if err != nil {
		return nil, cli.UsageError(cmd, "--addr: %v", err)
	}
	return c, nil
}

// targetFlags returns the flags that select the current node, for use in a suggested
// command line.
func (a *app) targetFlags() string {
	switch {
	case a.addr != "":
		return " --addr " + a.addr
	case a.dataDir != settings.DefaultDataDir:
		return " --data-dir " + a.dataDir
	}
	return ""
}

// author returns user@host, which is recorded with operations such as drain and revoke.
func (a *app) author() string {
	name, ok := a.lookupEnv("USER")
	if !ok || name == "" {
		name = fmt.Sprintf("uid-%d", os.Getuid())
		if me, err := user.Current(); err == nil && me.Username != "" {
			name = me.Username
		}
	}
	host, err := os.Hostname()
	if err != nil {
		return name
	}
	return name + "@" + host
}

// timeoutGiven reports whether the user has set --timeout or its variable.
func (a *app) timeoutGiven(cmd *cobra.Command) bool {
	_, set := a.lookupEnv("MIW_TIMEOUT")
	return set || cmd.Flag("timeout").Changed
}
