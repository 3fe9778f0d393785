package recovery

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/node"
)

// standardStream is the file name that stands for standard input or output.
const standardStream = "-"

// streamBackup writes a backup to standard output and verifies its checksum. It does not decode the
// state, because under kubectl exec that memory would count against the limit of the node.
func streamBackup(ctx context.Context, a *cli.App, cmd *cobra.Command, c *admin.Client) error {
	if cli.IsTerminal(a.Stdout) {
		return cli.UsageError(cmd, "standard output is a terminal: redirect it to a file, and run kubectl or docker without -t")
	}
	a.RestrictStdout()
	check := apiclient.NewBackupCheck()
	if err := c.Backup(ctx, io.MultiWriter(a.Stdout, check)); err != nil {
		return err
	}
	if !check.Complete() { // Backup accepts other formats
		return fmt.Errorf("the response from %s is not a miwnode backup: discard the output and check --addr", c.Addr())
	}
	if f := cli.AsFile(a.Stdout); f != nil {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return f.Sync() // some file systems report a failed write only now
		}
	}
	return nil
}

// backupInput returns standard input, unless it cannot hold a backup.
func backupInput(a *cli.App, cmd *cobra.Command) (io.Reader, error) {
	const advice = "redirect it from a backup, and run kubectl or docker with -i and without -t"
	if cli.IsTerminal(a.Stdin) {
		return nil, cli.UsageError(cmd, "standard input is a terminal: "+advice)
	}
	in := bufio.NewReader(a.Stdin)
	_, err := in.Peek(1)
	if err == io.EOF {
		err = errors.New("standard input is empty: " + advice)
	}
	return in, err
}

// inspect reads a data directory, a backup file or standard input.
func inspect(a *cli.App, cmd *cobra.Command, path string) (*node.Inspection, error) {
	if path != standardStream {
		return node.Inspect(path)
	}
	in, err := backupInput(a, cmd)
	if err != nil {
		return nil, err
	}
	return node.InspectFrom(in)
}

// restore unpacks a backup file or standard input.
func restore(a *cli.App, cmd *cobra.Command, path string, opts node.RecoverOptions) (*node.Inspection, error) {
	if path != standardStream {
		return node.Restore(path, a.DataDir, opts)
	}
	in, err := backupInput(a, cmd)
	if err != nil {
		return nil, err
	}
	return node.RestoreFrom(in, a.DataDir, opts)
}
