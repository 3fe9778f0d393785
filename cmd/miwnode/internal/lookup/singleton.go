package lookup

import (
	"context"
	"errors"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/admin"
	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/shared/target"
)

// AcceptSingleton makes a command that takes a workload take a singleton too.
func AcceptSingleton(cmd *cobra.Command, only *bool) {
	cmd.Args = cli.ExactArgs(1, "WORKLOAD (GROUP/WORKLOAD, a workload key that only one group has, a schedule, a worker or a singleton)")
	cmd.Flags().BoolVar(only, "singleton", false, "select the singleton if a workload, schedule or worker has the same name")
}

// WorkloadOrSingleton is like Workload, but takes name as the key of a singleton if nothing else has
// that name, or if only is set.
func WorkloadOrSingleton(ctx context.Context, a *cli.App, c *admin.Client, name string, only bool) (WorkloadRef, error) {
	singleton := WorkloadRef{Key: name}
	if only {
		return singleton, nil
	}
	r, err := Workload(ctx, a, c, name)
	if _, unknown := errors.AsType[unknownWorkload](err); name == "" || err != nil && !unknown {
		return r, err
	}
	_, refusal := a.Call(ctx, c, admin.Request{Method: "GET", Path: singleton.Path("why"), Query: url.Values{"key": {name}}}, nil)
	switch {
	case err == nil && refusal == nil:
		a.Note("using %s; add --singleton for the singleton %s", r, name)
	case err == nil:
	case fsm.CodeOf(refusal) != fsm.CodeNotFound:
		return singleton, refusal
	default:
		return r, a.QualifyNotFound(ctx, c, target.Unknown(name))
	}
	return r, nil
}

// unknownWorkload is the error for a name that no workload or worker has.
type unknownWorkload struct{ error }

func (e unknownWorkload) Unwrap() error { return e.error }
