// Package recovery has the commands backup, restore, recover and inspect.
package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/userpath"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/platform/fsync"
	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/node"
)

func BackupCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "backup FILE", Short: "Save the cluster state and worker code to a file", Args: cli.ExactArgs(1, "FILE"),
		Long: `Save the state of a running cluster and the code of its workers to a file. The
cluster must have a quorum.

An earlier backup in FILE is replaced only after the download has been verified. The
file has mode 0600 because it contains the environment variables of workers. There
is no timeout unless --timeout is set. If FILE is a symbolic link, its target must
exist, and is replaced.

If FILE is -, the backup goes to standard output, which must not be a terminal. The
exit code is 0 only if all of it was written and its checksum matches.`,
		Example: `  miwnode backup miw.backup
  miwnode backup - > miw.backup`,
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			ctx := cmd.Context()
			if a.TimeoutGiven(cmd) {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, a.Timeout)
				defer cancel()
			}
			if args[0] == standardStream {
				return streamBackup(ctx, a, cmd, c)
			}
			ctx, stop := cli.Interruptible(ctx) // so that the partial file is removed
			defer stop()
			in, err := saveBackup(ctx, c, userpath.Resolve(args[0]))
			if err != nil {
				return err
			}
			return a.PrintLine("wrote %s: revision %d, %s", args[0], in.LastIndex, keptState(in.State))
		}),
	}
}

// saveBackup downloads a backup to path or, if that is a symbolic link, to its target.
func saveBackup(ctx context.Context, c *admin.Client, path string) (*node.Inspection, error) {
	if info, err := os.Lstat(path); err != nil || info.Mode()&os.ModeSymlink == 0 {
		return downloadBackup(ctx, c, path)
	}
	const advice = "specify the file itself, or - for standard output"
	before, statErr := os.Stat(path) // unlike EvalSymlinks, it obeys the system's limits on following links
	target, err := filepath.EvalSymlinks(path)
	if err := cmp.Or(statErr, err); err != nil {
		return nil, fmt.Errorf("%s is a link that does not lead to a file (%w): %s", path, err, advice)
	}
	in, err := downloadBackup(ctx, c, target)
	if err != nil {
		return nil, err
	}
	// A link such as /dev/stdout stays with the file that was replaced.
	if after, err := os.Stat(path); err != nil || os.SameFile(before, after) {
		return nil, fmt.Errorf("the backup is in %s, but the link %s does not lead to it: %s", target, path, advice)
	}
	return in, nil
}

// verifyBackup returns nil if the file is a whole backup. It decodes the file only to explain why not.
func verifyBackup(path string) error {
	if f, err := os.Open(path); err == nil {
		defer f.Close()
		check := apiclient.NewBackupCheck()
		if _, err := io.Copy(check, f); err == nil && check.Complete() {
			return nil
		}
	}
	_, err := node.Inspect(path)
	return err
}

// downloadBackup replaces path with a verified backup, or leaves it as it was.
func downloadBackup(ctx context.Context, c *admin.Client, path string) (*node.Inspection, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file: specify a file to write", path)
	} else if err == nil && info.Size() > 0 {
		if err := verifyBackup(path); err != nil {
			return nil, fmt.Errorf("%s exists and is not replaced, because it cannot be verified as a backup (%w): specify another file", path, err)
		}
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*") // mode 0600
	if err != nil {
		return nil, fmt.Errorf("cannot write %s: %w", path, errors.Unwrap(err))
	}
	defer os.Remove(tmp.Name())
	defer tmp.Close()
	if err := c.Backup(ctx, tmp); err != nil {
		return nil, err
	}
	if err := errors.Join(tmp.Sync(), tmp.Close()); err != nil { // Windows cannot rename an open file
		return nil, err
	}
	in, err := node.Inspect(tmp.Name())
	if err != nil {
		return nil, fmt.Errorf("the download cannot be verified, %s is unchanged: %w", path, err)
	}
	if err := os.Rename(tmp.Name(), path); err != nil {
		return nil, err
	}
	return in, fsync.Dir(filepath.Dir(path))
}

func RestoreCommand(a *cli.App) *cobra.Command {
	var opts node.RecoverOptions
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Create a new cluster from a backup", Args: cli.ExactArgs(1, "FILE"),
		Long: `Unpack a backup into an empty --data-dir, offline. The node that starts on it is the
only voter of a new generation; the other nodes join it with empty data directories.
Sessions and leases are dropped. If FILE is -, the backup is read from standard input.

The node refuses to start if it finds the old generation with a quorum, unless it is
started with --supersede. Nodes of the old generation stop when they contact the new
one, and the new one runs the backup's workers with higher tokens.

To test a backup next to a running cluster, start the node with a new secret and
--workers=false, and without --join, --singleton, --group or --crontab.`,
		Example: `  miwnode restore miw.backup --data-dir n1`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.ApplyEnv(cmd); err != nil {
				return err
			}
			in, err := restore(a, cmd, args[0], opts)
			if err != nil {
				return err
			}
			return a.PrintLines(fmt.Sprintf("restored revision %d into %s: %s", in.LastIndex, a.DataDir, keptState(in.State)), startAdvice, trialAdvice, grantsResume(in.State, opts))
		},
	}
	return offline(withAssumeDead(cmd, &opts))
}

func RecoverCommand(a *cli.App) *cobra.Command {
	var opts node.RecoverOptions
	var yes bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Rebuild a cluster from one surviving node after quorum is lost", Args: cli.NoArgs,
		Long: `Make the stopped node in --data-dir the only voter of a new generation, after a
majority of the voters has been lost permanently. Run this command on one survivor
only; use miwnode inspect to choose the best one.

Sessions and leases are dropped, and writes that the survivor had not received are
lost. The old files are kept in a subdirectory. Without --yes, the command only
prints what it would do.

The recovered node refuses to start if it finds the old generation with a quorum,
unless it is started with --supersede.`,
		Example: `  miwnode recover --data-dir n3          # dry run
  miwnode recover --data-dir n3 --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.ApplyEnv(cmd); err != nil {
				return err
			}
			in, err := node.Inspect(a.DataDir)
			if err != nil {
				return err
			}
			if in.NodeID == "" {
				return fmt.Errorf("%s holds a backup, not a survivor: restore a backup file, and start a node on a restored directory", a.DataDir)
			}
			if err := showInspection(a, in); err != nil {
				return err
			}
			change := fmt.Sprintf("node %s the only voter of generation %d, with %s and without its %s and %s", in.NodeID, in.State.Cluster().Generation+1,
				keptState(in.State), cli.Count(uint64(in.State.SessionCount()), "session"), cli.Count(uint64(in.State.LeaseCount()), "lease"))
			if !yes {
				return a.PrintLines("", "This would make "+change+".", grantsResume(in.State, opts), "Nothing was changed; add --yes to do it.")
			}
			kept, err := node.Recover(a.DataDir, opts)
			if err != nil {
				return err
			}
			return a.PrintLines("", "Made "+change+".", "The old files are in "+kept+".", startAdvice, trialAdvice, grantsResume(in.State, opts))
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "perform the recovery instead of a dry run")
	return offline(withAssumeDead(cmd, &opts))
}

func withAssumeDead(cmd *cobra.Command, opts *node.RecoverOptions) *cobra.Command {
	cmd.Flags().BoolVar(&opts.AssumeDead, "assume-dead", false, "grant leases immediately; use only if every former holder is known to have stopped")
	return cmd
}

// offline hides the flags for calling a node, and those in hidden, from the help of cmd.
func offline(cmd *cobra.Command, hidden ...string) *cobra.Command {
	cmd.SetHelpFunc(func(c *cobra.Command, args []string) {
		for _, name := range append(hidden, "addr", "timeout", "api-token-file", "tls-ca") {
			flag := c.Flag(name)
			flag.Hidden = true
			defer func() { flag.Hidden = false }()
		}
		c.Root().HelpFunc()(c, args)
	})
	return cmd
}

func keptState(v *fsm.View) string {
	return cli.Count(uint64(v.GroupCount()), "group") + ", " + cli.Count(uint64(v.WorkerCount()), "worker") +
		", " + cli.Count(uint64(countCheckpoints(v)), "checkpoint")
}

func grantsResume(v *fsm.View, opts node.RecoverOptions) string {
	if opts.AssumeDead {
		return "Leases are granted immediately (--assume-dead)."
	}
	return fmt.Sprintf("No lease is granted for %v after the start, because former holders may still be running.", v.Cluster().MaxSessionTTL)
}

// The advice that follows a restore or a recovery.
const (
	startAdvice = "Start this node with its usual flags, then the others with empty data directories."
	trialAdvice = "That stops any node of the former cluster that still runs. If that cluster has a quorum, this node starts only with --supersede; for a trial, see miwnode restore --help."
)

func InspectCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "inspect DIR", Short: "Inspect a stopped node's data directory or a backup file", Args: cli.ExactArgs(1, "DIR"),
		Long: `Show the contents of a stopped node's data directory, or verify a backup file.
Nothing is changed. The argument - reads a backup from standard input.

The best survivor for miwnode recover has the highest last term and, among those,
the highest last index.`,
		Example: `  miwnode inspect n3
  miwnode inspect miw.backup -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			in, err := inspect(a, cmd, args[0])
			if err != nil {
				return err
			}
			if a.Output == "json" {
				return json.NewEncoder(a.Stdout).Encode(inspectionJSON(in))
			}
			return showInspection(a, in)
		},
	}
	a.OutputFlag(cmd, "output format: json prints one JSON object")
	return offline(cmd, "data-dir")
}

func showInspection(a *cli.App, in *node.Inspection) error {
	cluster := in.State.Cluster()
	t := cli.NewTable(a.Stdout, "node", cli.Cell(in.NodeID))
	t.Row("cluster", cluster.ID)
	t.Row("generation", cluster.Generation)
	t.Row("version", cluster.Version)
	t.Row("last term", in.LastTerm)
	t.Row("last index", in.LastIndex)
	t.Row("last event", in.LastEvent)
	t.Row("last token", in.State.LastToken())
	t.Row("sessions", in.State.SessionCount())
	t.Row("leases", in.State.LeaseCount())
	t.Row("groups", in.State.GroupCount())
	t.Row("workers", in.State.WorkerCount())
	t.Row("checkpoints", countCheckpoints(in.State))
	for _, m := range in.Members {
		t.Row(map[bool]string{true: "voter", false: "learner"}[m.Voter], m.NodeID+" "+cli.Cell(m.Addr))
	}
	for _, w := range in.Warnings {
		t.Row("warning", w)
	}
	return t.Flush()
}

func inspectionJSON(in *node.Inspection) any {
	type member struct {
		NodeID string `json:"node_id"`
		Addr   string `json:"addr,omitempty"`
		Voter  bool   `json:"voter"`
	}
	members := []member{}
	for _, m := range in.Members {
		members = append(members, member{m.NodeID, m.Addr, m.Voter})
	}
	cluster := in.State.Cluster()
	return map[string]any{
		"node_id": in.NodeID, "cluster_id": cluster.ID, "generation": cluster.Generation, "version": cluster.Version,
		"last_term": in.LastTerm, "last_index": in.LastIndex, "last_event": in.LastEvent.UTC().Format(time.RFC3339Nano), "last_token": in.State.LastToken(),
		"sessions": in.State.SessionCount(), "leases": in.State.LeaseCount(), "groups": in.State.GroupCount(), "workers": in.State.WorkerCount(),
		"checkpoints": countCheckpoints(in.State), "members": members, "warnings": append([]string{}, in.Warnings...),
	}
}

func countCheckpoints(v *fsm.View) (n int) {
	for range v.Checkpoints("", "") {
		n++
	}
	return n
}
