package cli

import (
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/api"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/app/settings"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/config/userfile"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// App holds the process environment and the global flags of one invocation.
type App struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	LookupEnv      func(string) (string, bool)

	Addr      string
	DataDir   string
	Timeout   time.Duration
	TokenFile string
	TLSCA     string
	Output    string

	changes bool // the command changes the cluster, based on what it reads
}

// DefaultTimeout is the default of --timeout.
const DefaultTimeout = 5 * time.Second

// isChange reports whether cmd is a management command, and not one of their queries.
func isChange(cmd *cobra.Command) bool {
	operates := cmd.GroupID == "operate" || cmd.HasParent() && cmd.Parent().GroupID != ""
	return operates && cmd.Flag("consistency") == nil
}

// OutputFlag declares -o, and makes cmd check its value before it runs.
func (a *App) OutputFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVarP(&a.Output, "output", "o", "", usage)
	CompleteWords(cmd, "output", "json")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if a.Output != "" && a.Output != "json" {
			return UsageError(cmd, "-o is %q: it must be json", a.Output)
		}
		return nil
	}
}

// ApplyEnv sets each global flag that was not given from its environment variable.
func (a *App) ApplyEnv(cmd *cobra.Command) error {
	for name, env := range map[string]string{
		"addr": "MIW_ADDR", "data-dir": "MIW_DATA_DIR", "timeout": "MIW_TIMEOUT",
		"api-token-file": "MIW_API_TOKEN_FILE", "tls-ca": "MIW_TLS_CA",
	} {
		flag := cmd.Flag(name)
		if value, ok := a.LookupEnv(env); ok && flag != nil && !flag.Changed {
			if err := flag.Value.Set(value); err != nil {
				return UsageError(cmd, "%s is %q: %v", env, value, err)
			}
		}
	}
	a.Addr = strings.Replace(a.Addr, "unix://~", "~", 1)
	for name, path := range map[string]*string{"addr": &a.Addr, "data-dir": &a.DataDir, "api-token-file": &a.TokenFile, "tls-ca": &a.TLSCA} {
		expanded, note, err := userfile.ExpandHome(*path, a.LookupEnv)
		if err != nil {
			return UsageError(cmd, "--%s is %q: %v", name, *path, err)
		}
		if *path = userpath.Resolve(expanded); note != "" {
			a.Note("--%s: %s", name, note)
		}
	}
	if a.Timeout <= 0 {
		return UsageError(cmd, "--timeout is %v: it must be positive", a.Timeout)
	}
	return nil
}

// Client returns an API client for the node that the global flags select.
func (a *App) Client(cmd *cobra.Command) (*admin.Client, error) {
	if err := a.ApplyEnv(cmd); err != nil {
		return nil, err
	}
	return a.Connect(cmd)
}

// WithClient returns a RunE function that calls run with a client.
func (a *App) WithClient(run func(cmd *cobra.Command, c *admin.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := a.Client(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd, c, args)
	}
}

// Connect is Client for a caller that has called ApplyEnv.
func (a *App) Connect(cmd *cobra.Command) (*admin.Client, error) {
	a.changes = isChange(cmd)
	cfg := admin.Config{Addr: a.Addr, TLSCA: a.TLSCA}
	if cfg.Addr == "" {
		cfg.Addr = filepath.Join(a.DataDir, api.SocketName)
	}
	if a.TokenFile != "" {
		token, err := api.ReadToken(a.TokenFile)
		if err != nil {
			return nil, UsageError(cmd, "--api-token-file: %v", err)
		}
		cfg.Token = token
	}
	if apiclient.LacksScheme(cfg.Addr) {
		return nil, UsageError(cmd, "--addr is %q: did you mean http://%s or https://%s?", cfg.Addr, cfg.Addr, cfg.Addr)
	}
	c, err := admin.NewClient(cfg)
	if err != nil {
		return nil, UsageError(cmd, "--addr: %v", err)
	}
	return c, nil
}

// TargetFlags returns the flags that select the current node, for use in a suggested
// command line.
func (a *App) TargetFlags() string {
	switch {
	case a.Addr != "":
		return " --addr " + a.Addr
	case a.DataDir != settings.DefaultDataDir:
		return " --data-dir " + a.DataDir
	}
	return ""
}

// Author returns user@host, which is recorded with operations such as drain and revoke.
func (a *App) Author() string {
	name, ok := a.LookupEnv("USER")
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

// TimeoutGiven reports whether the user has set --timeout or its variable.
func (a *App) TimeoutGiven(cmd *cobra.Command) bool {
	_, set := a.LookupEnv("MIW_TIMEOUT")
	return set || cmd.Flag("timeout").Changed
}

// PrintLine prints one line on standard output, with control characters escaped.
func (a *App) PrintLine(format string, args ...any) error {
	return PrintLine(a.Stdout, format, args...)
}

// PrintLines is PrintLine for several finished lines.
func (a *App) PrintLines(lines ...string) error {
	for _, line := range lines {
		if err := a.PrintLine("%s", line); err != nil {
			return err
		}
	}
	return nil
}

// Note prints one line on standard error, with control characters escaped.
func (a *App) Note(format string, args ...any) {
	_ = PrintLine(a.Stderr, "miwnode: "+format, args...)
}
