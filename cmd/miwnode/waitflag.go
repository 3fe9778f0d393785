package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/config/duration"
)

var errWaitExpired = errors.New("wait timed out")

// waitFlag is the flag --wait[=DURATION] of a command that starts an asynchronous
// operation.
type waitFlag struct{ text string }

func (w *waitFlag) declare(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVar(&w.text, "wait", "", usage)
	cmd.Flags().Lookup("wait").NoOptDefVal = "forever"
}

func (w *waitFlag) check(cmd *cobra.Command) error {
	if w.text == "" || w.text == "forever" {
		return nil
	}
	switch d, err := duration.Parse(w.text); {
	case err != nil:
		return cli.UsageError(cmd, "--wait is %q: %v", w.text, err)
	case d <= 0:
		return cli.UsageError(cmd, "--wait is %q: it must be a positive duration such as 2m", w.text)
	}
	return nil
}

// limit applies the duration of --wait, if any, to ctx.
func (w *waitFlag) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if d, err := duration.Parse(w.text); err == nil {
		return context.WithTimeoutCause(ctx, d, errWaitExpired)
	}
	return context.WithCancel(ctx)
}
