package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
	"github.com/miwnode/miwnode/internal/wire"
)

// ReadCommand describes a command that prints one API response, as a table or as JSON.
type ReadCommand struct {
	Use, Short, Long, Example string
	Args                      cobra.PositionalArgs
	Flags                     func(cmd *cobra.Command)
	Path                      string
	// Find, if set, derives the path and the query from the arguments.
	Find func(ctx context.Context, c *admin.Client, args []string) (path string, query url.Values, err error)
	// Query, if set, returns the query for path.
	Query func(args []string) url.Values
	// Show prints the response for display.
	Show func(raw []byte) error
}

// NewReadCommand builds the command that r describes. If the node has no quorum, the
// command prints what the local replica has and then fails with ExitUnreachable.
func (a *App) NewReadCommand(r ReadCommand) *cobra.Command {
	var consistency string
	cmd := &cobra.Command{
		Use: r.Use, Short: r.Short, Long: r.Long, Example: r.Example, Args: r.Args,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			path, query := r.Path, url.Values{}
			switch {
			case r.Find != nil:
				if path, query, err = r.Find(cmd.Context(), c, args); err != nil {
					return err
				}
			case r.Query != nil:
				query = r.Query(args)
			}
			SetIfGiven(query, "consistency", consistency)
			raw, err := a.Call(cmd.Context(), c, admin.Request{Method: "GET", Path: path, Query: query}, nil)
			if err != nil {
				return a.QualifyNotFound(cmd.Context(), c, err)
			}
			if a.Output == "json" {
				_, err = a.Stdout.Write(escapeJSON(raw))
			} else {
				err = r.Show(raw)
			}
			if err != nil {
				return err
			}
			return a.checkQuorum(cmd.Context(), c)
		},
	}
	if cmd.Args == nil {
		cmd.Args = NoArgs
	}
	a.OutputFlag(cmd, "output format: json prints the API response unchanged")
	cmd.Flags().StringVar(&consistency, "consistency", "", "read consistency: local, bounded:DURATION (such as bounded:200ms) or linearizable (default: local)")
	CompleteWords(cmd, "consistency", "local", "bounded:200ms", "linearizable")
	if r.Flags != nil {
		r.Flags(cmd)
	}
	return cmd
}

// rawControls matches the control characters that package json does not escape.
var rawControls = regexp.MustCompile(`[\x7f-\x9f]`)

// escapeJSON returns the same JSON value without characters that a terminal would interpret.
func escapeJSON(raw []byte) []byte {
	return rawControls.ReplaceAllFunc(raw, func(c []byte) []byte { return fmt.Appendf(nil, `\u%04x`, []rune(string(c))[0]) })
}

// Decoded adapts show to the raw response that a ReadCommand prints.
func Decoded[T any](show func(T) error) func(raw []byte) error {
	return func(raw []byte) error {
		var resp T
		if err := json.Unmarshal(raw, &resp); err != nil {
			return err
		}
		return show(resp)
	}
}

// checkQuorum returns an error if the node has no quorum.
func (a *App) checkQuorum(ctx context.Context, c *admin.Client) error {
	_, err := a.Revision(ctx, c)
	return err
}

// Revision returns the node's revision, and an error if the node has no quorum.
func (a *App) Revision(ctx context.Context, c *admin.Client) (uint64, error) {
	var s wire.Status
	if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/status"}, &s); err != nil {
		return 0, err
	}
	if s.Quorum.OK {
		return s.Revision, nil
	}
	why := strings.TrimPrefix(s.ReadyReason, "not_ready: ")
	alive := fmt.Sprintf("%d of %d voters are alive", s.Quorum.Alive, s.Quorum.Voters)
	if s.RecoveryWait != "" { // miwnode status has printed that text already
		const seeStatus = "the node's status says what automatic recovery waits for"
		why, alive = strings.Replace(why, s.RecoveryWait, seeStatus, 1), alive+"; "+seeStatus
	}
	if s.ClusterID == "" {
		return s.Revision, a.notReadyError(ctx, c, why)
	}
	// The cause may be local, such as a full disk. A node that has lost to a rival knows no voters.
	if (s.Quorum.Alive > s.Quorum.Voters/2 || s.Quorum.Voters == 0) && s.ReadyReason != "" {
		return s.Revision, a.notReadyError(ctx, c, fmt.Sprintf("%s; this is the replica of node %s at revision %d", why, s.NodeID, s.Revision))
	}
	return s.Revision, fsm.Errorf(fsm.CodeNoQuorum, "%s; this is the replica of node %s at revision %d", alive, s.NodeID, s.Revision)
}

// notReadyError returns a not_ready error with the given message. The status response
// explains readiness only as text, so the structured reason is taken from /readyz.
func (a *App) notReadyError(ctx context.Context, c *admin.Client, message string) error {
	_, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/readyz"}, nil)
	return errdetail.New(fsm.CodeNotReady, errdetail.ReasonOf(err), message)
}

// QualifyNotFound adds to a not_found error that the replica may be stale, if the node has
// no quorum. It returns other errors unchanged.
func (a *App) QualifyNotFound(ctx context.Context, c *admin.Client, err error) error {
	apiErr, is := errors.AsType[*fsm.Error](err)
	if !is || apiErr.Code != fsm.CodeNotFound {
		return err
	}
	without := a.checkQuorum(ctx, c)
	if code := fsm.CodeOf(without); code != fsm.CodeNoQuorum && code != fsm.CodeNotReady {
		return err
	}
	return fmt.Errorf("%w, which may be stale: %s", without, cmp.Or(apiErr.Message, apiErr.Error()))
}
