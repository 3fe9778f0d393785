package operate

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/cmd/miwnode/internal/lookup"
	"github.com/miwnode/miwnode/coord"
	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

func RevokeCommand(a *cli.App) *cobra.Command {
	var req wire.RevokeRequest
	cmd := &cobra.Command{
		Use: "revoke KEY", Short: "Revoke a lease from its holder",
		Long: `Revoke a lease. The holder is notified and must stop. If it does not respond, the
key is granted again only after the holder's session TTL has passed, by which time
the holder has stopped. Go code that ignores the cancellation can be stopped only by
ending its process, which exits with code 75. revoke warns if the run is known to be
stuck.

If the grant has already ended and its minimum hold still bars the key, revoke ends
the hold.

If the key has several holders, as under exec --limit, name one by its slot, KEY#SLOT,
or by --token.

Only the current grant is revoked. A later grant of the same key is never affected.`,
		Example: `  miwnode revoke mailer --reason "stuck since noon"
  miwnode revoke mailer --token 1099511627790`,
		Args: cli.ExactArgs(1, "KEY"), ValidArgsFunction: lookup.CompleteKeys(a),
		RunE: a.WithClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			ctx := cmd.Context()
			req.Key = args[0]
			if err := cli.CheckByAndReason(cmd, req.By, req.Reason); err != nil {
				return err
			}
			req.By = cmp.Or(req.By, a.Author())
			var page wire.Leases
			q := url.Values{"key": {req.Key}, "consistency": {"linearizable"}}
			if _, err := a.Call(ctx, c, admin.Request{Method: "GET", Path: "/v1/leases", Query: q}, &page); err != nil {
				return err
			}
			if len(page.Leases) > 0 && page.Leases[0].Key != req.Key { // its slots
				i := slices.IndexFunc(page.Leases, func(l wire.Lease) bool { return l.Token == req.Token })
				if i < 0 {
					return fmt.Errorf("%q is held in slots: name one, such as %q, or give its token with --token; miwnode leases --key lists them", req.Key, page.Leases[0].Key)
				}
				req.Key, page.Leases = page.Leases[i].Key, page.Leases[i:i+1]
			}
			if req.Token == 0 {
				if len(page.Leases) == 0 {
					return fsm.Errorf(fsm.CodeNotFound, "%q is not held; see miwnode leases", req.Key)
				}
				req.Token = page.Leases[0].Token
			}
			if warning := revokeWarning(page.Leases, req.Token); warning != "" {
				fmt.Fprintln(a.Stderr, warning)
			}
			if _, err := a.Call(ctx, c, admin.Request{Method: "POST", Path: "/v1/leases/revoke", Body: req}, nil); err != nil {
				if errors.Is(err, fsm.ErrStaleToken) {
					return fmt.Errorf("%w; miwnode leases --key %s shows the current token", err, req.Key)
				}
				return err
			}
			switch {
			case len(page.Leases) == 0 || page.Leases[0].MinHold == 0:
				return a.PrintLine("%s: token %d is revoked; its holder stops within its session TTL", req.Key, req.Token)
			case page.Leases[0].Holder == nil:
				return a.PrintLine("%s: the minimum hold of token %d is ended", req.Key, req.Token)
			}
			return a.PrintLine("%s: token %d is revoked; its holder stops within its session TTL. To end its minimum hold too, revoke it again after that", req.Key, req.Token)
		}),
	}
	cmd.Flags().Uint64Var(&req.Token, "token", 0, "revoke only the grant with this token (default: the current grant)")
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the history")
	cmd.Flags().StringVar(&req.By, "by", "", "author to record with the change (default: user@host)")
	return cmd
}

// revokeWarning returns a warning if revoking the grant will end its holder's process, or "".
func revokeWarning(leases []wire.Lease, token uint64) string {
	for _, l := range leases {
		if l.Token == token && l.Stuck != nil && l.Holder != nil {
			return fmt.Sprintf("warning: the run of %q is stuck. If it is Go code, revoking it ends the holder's process on node %q, and all other work in it: by default the process exits with code %d within its session TTL",
				l.Key, l.Holder.NodeID, coord.ExitCode)
		}
	}
	return ""
}
