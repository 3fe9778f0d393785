package main

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/bench"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/checkpoint"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/demo"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/execcmd"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/operate"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/query"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/recovery"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/server"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/setup"
	"github.com/miwnode/miwnode/cmd/miwnode/internal/worker"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/cli"
)

// newRoot builds the command tree. Every top-level command is registered here.
func newRoot(p process) *cobra.Command {
	a := &cli.App{Stdin: p.stdin, Stdout: p.stdout, Stderr: p.stderr, LookupEnv: p.lookupEnv}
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
	flags.StringVar(&a.Addr, "addr", "", "address of the node: a Unix socket as PATH or unix://PATH, or an http(s) URL (default: miw.sock in --data-dir) [$MIW_ADDR]")
	flags.StringVar(&a.DataDir, "data-dir", settings.DefaultDataDir, "data directory of the node [$MIW_DATA_DIR]")
	flags.DurationVar(&a.Timeout, "timeout", cli.DefaultTimeout, "timeout for each request [$MIW_TIMEOUT]")
	flags.StringVar(&a.TokenFile, "api-token-file", "", "file with the API token, for requests over TCP [$MIW_API_TOKEN_FILE]")
	flags.StringVar(&a.TLSCA, "tls-ca", "", "PEM file with the CA certificate that verifies an https node [$MIW_TLS_CA]")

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
	group("run", demo.Command(), execcmd.Command(a))
	group("read", query.StatusCommand(a), query.MembersCommand(a), query.InstancesCommand(a), query.LeasesCommand(a), query.GroupsCommand(a), worker.ListCommand(a, "workers", "  miwnode workers"), query.SchedulesCommand(a), query.JobsCommand(a), query.HistoryCommand(a), query.EventsCommand(a), query.WhyCommand(a), query.PlanCommand(a))
	group("operate", worker.Command(a), operate.DrainCommand(a), operate.UndrainCommand(a), operate.CordonCommand(a), operate.UncordonCommand(a), operate.MoveCommand(a), operate.PinCommand(a), operate.UnpinCommand(a), operate.PauseCommand(a), operate.ResumeCommand(a), operate.TriggerCommand(a), operate.ForgetCommand(a), operate.RevokeCommand(a), checkpoint.Command(a), operate.StepDownCommand(a))
	group("read", query.HealthCommand(a), uiCommand(a))
	group("operate", operate.LeaveCommand(a), operate.RejoinCommand(a), operate.UpgradeCommand(a), recovery.BackupCommand(a), recovery.RestoreCommand(a), recovery.RecoverCommand(a), recovery.InspectCommand(a))
	group("prove", bench.Command(), tortureCommand(p))
	group("prepare", setup.KeygenCommand(a), setup.CertCommand(a), versionCommand(a), completionCommand(a))
	acceptDays(root)
	group("run", server.Command(p.lookupEnv, p.environ, p.addWork)) // it parses its own durations, along with those of its file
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

// flagError converts a flag parsing error to a usage error that states the expected
// format.
func flagError(cmd *cobra.Command, err error) error {
	m := invalidFlagValue.FindStringSubmatch(err.Error())
	if m == nil {
		return cli.UsageError(cmd, "%v", err)
	}
	must := "it cannot be parsed"
	if f := cmd.Flag(m[2]); f != nil {
		switch f.Value.Type() {
		case "duration":
			must = strings.TrimPrefix(err.Error(), m[0]) // from durationFlag
		case "int", "int64", "uint64", "uint":
			must = "it must be an integer"
		case "number":
			must = "it must be a positive integer"
		case "bool":
			must = "it must be true or false"
		}
	}
	return cli.UsageError(cmd, "--%s is %s: %s", m[2], m[1], must)
}

// invalidFlagValue matches pflag's error for a value of the wrong type.
var invalidFlagValue = regexp.MustCompile(`^invalid argument (".*") for "(?:-., )?--([a-z-]+)" flag: `)
