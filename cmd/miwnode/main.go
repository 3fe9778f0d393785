package main

import (
	"context"
	"io"
	"os"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/app/service"
	"github.com/miwnode/miwnode/internal/base/asynclog"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/guard"
)

func main() {
	guard.Main() // returns at once, except in a guard's own processes
	os.Exit(run(context.Background(), os.Args[1:], process{
		stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr, lookupEnv: os.LookupEnv, environ: os.Environ(),
	}))
}

// process is the standard streams and the environment of a command.
type process struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	lookupEnv      func(string) (string, bool)
	environ        []string

	addWork func(*service.Service) error // see server.Command; set only by torture
}

// run runs one command line and returns its exit code.
func run(ctx context.Context, args []string, p process) int {
	root := newRoot(p)
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error { return checkPlatform(cmd, runtime.GOOS) }
	root.SetArgs(args)
	root.SetIn(p.stdin)
	root.SetOut(p.stdout)
	root.SetErr(p.stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}
	if cmd.Parent() == root && (cmd.Name() == "start" || cmd.Name() == "exec") {
		// A supervisor waits for the exit code, even if nobody reads standard error.
		asynclog.Within(asynclog.FlushTimeout, func() { cli.Report(p.stderr, cmd, err) })
		return cli.ExitCodeOf(err)
	}
	return cli.Report(p.stderr, cmd, err)
}
