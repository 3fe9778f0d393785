package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
)

// linuxCells are the cells of bench that need a guard or /proc.
var linuxCells = []string{"worker-load", "crash", "idle", "hold"}

// checkPlatform refuses a command that cannot work on the operating system goos.
func checkPlatform(cmd *cobra.Command, goos string) error {
	if goos == "linux" {
		return nil
	}
	const useLinux = "run it on Linux, for example in a container or a virtual machine"
	switch name := strings.TrimPrefix(cmd.CommandPath(), "miwnode "); {
	case name == "exec":
		return errors.New("needs Linux, where a guard process stops the command before its lease ends; " + useLinux + ", or hold the lease through the HTTP API")
	case name == "torture" && cmd.Flag("check").Value.String() == "":
		return cli.WithExitCode(cli.ExitUsage, errors.New("needs Linux for guard processes and a clock that all processes share; "+useLinux))
	case name == "bench" && goos == "windows":
		return errors.New("needs Unix signals to stop its nodes; " + useLinux)
	case name == "bench":
		cells, err := cmd.Flags().GetStringSlice("cells")
		if err != nil {
			return err
		}
		if len(cells) == 0 || slices.ContainsFunc(cells, needsLinux) {
			return fmt.Errorf("the cells %s need Linux for guard processes and /proc; select others with --cells, or %s", strings.Join(linuxCells, ", "), useLinux)
		}
	}
	return nil
}

func needsLinux(cell string) bool {
	name, _, _ := strings.Cut(cell, "/")
	return slices.Contains(linuxCells, name)
}
