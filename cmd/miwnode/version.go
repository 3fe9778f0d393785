package main

import (
	"encoding/json"
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/base/release"
	"github.com/miwnode/miwnode/internal/cli"
)

// version is set by release builds with -ldflags -X. If it is empty, the module version is
// used.
var version string

func init() { release.Override = version }

func versionLine() string {
	return fmt.Sprintf("miwnode %s, state version %d, %s %s/%s", release.Version(), fsm.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func versionCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "version", Short: "Show the binary version and the state version it supports", Args: cli.NoArgs,
		Example: `  miwnode version
  miwnode version -o json`,
		RunE: func(*cobra.Command, []string) error {
			if a.Output == "" {
				return a.PrintLine("%s", versionLine())
			}
			return json.NewEncoder(a.Stdout).Encode(map[string]any{
				"version": release.Version(), "state_version": fsm.Version, "go": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
			})
		},
	}
	a.OutputFlag(cmd, "output format: json prints one JSON object")
	return cmd
}
