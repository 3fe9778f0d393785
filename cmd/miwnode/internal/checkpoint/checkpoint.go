// Package checkpoint has miwnode checkpoint, and the store that exec --once shares with it.
package checkpoint

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/base/stall"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func Command(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "checkpoint", Short: "Store and read the progress of work under a lease",
		Long: `A checkpoint is a value of up to 64 KiB that the holder of a lease stores for later
holders of the key. It outlives the lease, and a former holder cannot change it.

A command that runs under a lease uses set and get, which need no arguments there.
An operator uses get KEY, list and delete KEY.`,
		Example: `  offset=$(miwnode checkpoint get)
  echo 42 | miwnode checkpoint set
  miwnode checkpoint list`,
		Args: cli.SubcommandOnly,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(checkpointSetCommand(a), checkpointGetCommand(a), checkpointListCommand(a), checkpointDeleteCommand(a))
	return cmd
}

func checkpointSetCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "set", Short: "Store standard input as the checkpoint of this command's lease",
		Long: `Store standard input, byte for byte, as the checkpoint of the lease that MIW_KEY and
MIW_TOKEN name. When set succeeds, the value is durable and the file in
MIW_HEARTBEAT_FILE, if there is one, has been touched.

The exit code is 75 if the lease has ended, and 69 if an outage lasts for all of
--timeout. After 69 the value may have been stored.`,
		Example: `  echo "$offset" | miwnode checkpoint set
  miwnode checkpoint set <state.json`,
		Args: cli.NoArgsWithAdvice("the value comes from standard input, and the key from MIW_KEY"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			store, token, err := ownCheckpoint(a, cmd, "run it from a command of miwnode exec, --singleton, --group, --crontab or a worker")
			if err != nil {
				return err
			}
			defer store.Client.Close()
			value, err := io.ReadAll(io.LimitReader(a.Stdin, fsm.MaxCheckpointBytes+1))
			if err != nil {
				return fmt.Errorf("read standard input: %w", err)
			}
			if len(value) > fsm.MaxCheckpointBytes {
				return cli.UsageError(cmd, "standard input has more than 64 KiB: store the data elsewhere and checkpoint a reference to it")
			}
			if err := store.write(cmd.Context(), token, value); err != nil {
				return err
			}
			// Unlike setting the time, truncating works for a user who does not own the file.
			if path, _ := a.LookupEnv(stall.Variable); path != "" {
				if err := os.WriteFile(path, nil, 0o666); err != nil {
					a.Note("the checkpoint is stored, but does not count as a heartbeat: %v", err)
				}
			}
			return nil
		},
	}
}

func checkpointGetCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "get [KEY]", Short: "Print the value of a checkpoint",
		Long: `Print the value of a checkpoint, byte for byte.

Without KEY, get reads the checkpoint of the lease that it runs under. If there is
none, it prints nothing and succeeds. With KEY, a missing checkpoint is an error.`,
		Example: `  offset=$(miwnode checkpoint get)
  miwnode checkpoint get shards/a`,
		Args: cli.AtMostOne, ValidArgsFunction: completeCheckpoints(a),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			store, own := Store{App: a}, len(args) == 0
			if own {
				store, _, err = ownCheckpoint(a, cmd, "name the checkpoint with miwnode checkpoint get KEY")
			} else {
				store.Key = args[0]
				store.Client, err = a.Client(cmd)
			}
			if err != nil {
				return err
			}
			defer store.Client.Close()
			if own {
				store.RetryUntil = time.Now().Add(a.Timeout)
			}
			stored, _, err := store.Read(cmd.Context())
			switch {
			case err != nil:
				return err
			case stored.Sequence != 0 && stored.Value == nil:
				return fmt.Errorf("permission denied: the role read cannot see the value of %q; use a token with the role client or admin", store.Key)
			case stored.Sequence != 0 || own:
				_, err = a.Stdout.Write(stored.Value)
				return err
			case stored.Done:
				return fmt.Errorf("%q is marked as done, but its checkpoint has no value", store.Key)
			}
			return noCheckpoint(store.Key)
		},
	}
}

func checkpointListCommand(a *cli.App) *cobra.Command {
	var page cli.Paging
	var prefix string
	return a.NewReadCommand(cli.ReadCommand{
		Use: "list", Short: "List checkpoints with their size and age",
		Example: `  miwnode checkpoint list
  miwnode checkpoint list --prefix shards/ -o json`,
		Path: checkpointsPath,
		Flags: func(cmd *cobra.Command) {
			page.Flags(cmd)
			cmd.Flags().StringVar(&prefix, "prefix", "", "show only keys with this prefix")
		},
		Query: func([]string) url.Values {
			q := page.Query()
			cli.SetIfGiven(q, "prefix", prefix)
			return q
		},
		Show: cli.Decoded(func(resp wire.Checkpoints) error {
			switch {
			case len(resp.Checkpoints) == 0 && page.After != "":
				return a.PrintEndOfList(page)
			case len(resp.Checkpoints) == 0 && prefix != "":
				return a.PrintLine("No key with the prefix %q has a checkpoint.", prefix)
			case len(resp.Checkpoints) == 0:
				return a.PrintLine("No checkpoints are stored.")
			}
			t := cli.NewTable(a.Stdout, "KEY", "SIZE", "AGE", "DONE")
			for _, c := range cli.SortedByName(resp.Checkpoints, func(c wire.Checkpoint) string { return c.Key }) {
				t.Row(c.Key, c.Size, cli.Age(c.UpdatedAt), c.Done)
			}
			return a.FlushPage(t, resp.Next)
		}),
	})
}

func checkpointDeleteCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use: "delete KEY", Short: "Delete a checkpoint",
		Long: `Delete the checkpoint of a key. Its next holder starts without one, and work that runs
once under the key runs again. The current holder can store a new checkpoint, so stop
it first.`,
		Example: "  miwnode checkpoint delete shards/a",
		Args:    cli.ExactArgs(1, "KEY"), ValidArgsFunction: completeCheckpoints(a),
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			_, err := a.Call(cmd.Context(), c, admin.Request{Method: "DELETE", Path: checkpointsPath, Query: url.Values{"key": args}}, nil)
			if fsm.CodeOf(err) == fsm.CodeNotFound {
				return noCheckpoint(args[0])
			}
			if err != nil {
				return err
			}
			return a.PrintLine("%s: checkpoint deleted", args[0])
		}),
	}
}

func noCheckpoint(key string) error {
	return fsm.Errorf(fsm.CodeNotFound, "%q has no checkpoint; see miwnode checkpoint list", key)
}

// ownCheckpoint returns the checkpoint and the token of the lease that this process runs under.
// Outside a lease, the error gives the advice.
func ownCheckpoint(a *cli.App, cmd *cobra.Command, advice string) (store Store, token uint64, err error) {
	key, _ := a.LookupEnv("MIW_KEY")
	text, _ := a.LookupEnv("MIW_TOKEN")
	if key == "" || text == "" {
		return store, 0, cli.UsageError(cmd, "not under a lease, because MIW_KEY or MIW_TOKEN is not set: %s", advice)
	}
	if token, err = strconv.ParseUint(text, 10, 64); err != nil || token == 0 {
		return store, 0, cli.UsageError(cmd, "MIW_TOKEN is %q: it must be the fencing token that the command was started with", text)
	}
	if err := a.ApplyEnv(cmd); err != nil {
		return store, 0, err
	}
	if !cli.IsURL(a.Addr) {
		// The socket needs neither. A node's command inherits the node's own settings, whose files it
		// may be unable to read.
		a.TokenFile, a.TLSCA = "", ""
	}
	c, err := a.Connect(cmd)
	return Store{App: a, Client: c, Key: key}, token, err
}

// completeCheckpoints completes the keys that have a checkpoint.
func completeCheckpoints(a *cli.App) cobra.CompletionFunc {
	return lookup.Complete(a, func(ctx context.Context, c *admin.Client, word string) ([]string, error) {
		var page wire.Checkpoints
		_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: checkpointsPath, Query: url.Values{"prefix": {word}}}, &page)
		return cli.Collect(page.Checkpoints, func(c wire.Checkpoint) string { return c.Key }), err
	})
}
