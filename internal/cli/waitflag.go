package cli

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/config/duration"
)

// ErrWaitExpired is the cause of a context that --wait has ended.
var ErrWaitExpired = errors.New("wait timed out")

// WaitFlag is the flag --wait[=DURATION] of a command that starts an asynchronous
// operation.
type WaitFlag struct{ Text string }

func (w *WaitFlag) Declare(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVar(&w.Text, "wait", "", usage)
	cmd.Flags().Lookup("wait").NoOptDefVal = "forever"
}

func (w *WaitFlag) Check(cmd *cobra.Command) error {
	if w.Text == "" || w.Text == "forever" {
		return nil
	}
	switch d, err := duration.Parse(w.Text); {
	case err != nil:
		return UsageError(cmd, "--wait is %q: %v", w.Text, err)
	case d <= 0:
		return UsageError(cmd, "--wait is %q: it must be a positive duration such as 2m", w.Text)
	}
	return nil
}

// Limit applies the duration of --wait, if any, to ctx.
func (w *WaitFlag) Limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if d, err := duration.Parse(w.Text); err == nil {
		return context.WithTimeoutCause(ctx, d, ErrWaitExpired)
	}
	return context.WithCancel(ctx)
}
