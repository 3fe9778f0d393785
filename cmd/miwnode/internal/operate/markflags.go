package operate

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/miwnode/miwnode/internal/cli"
)

// maxExpiry is the largest value of --expires-in.
const maxExpiry = 366 * 24 * time.Hour

// markFlags are the flags of a command that marks an instance or a workload.
type markFlags struct {
	by, reason string
	expiresIn  time.Duration
}

// declare declares --by, --reason and, if the mark can expire, --expires-in.
func (f *markFlags) declare(cmd *cobra.Command, expires bool) {
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record with the change")
	cmd.Flags().StringVar(&f.by, "by", "", "author to record with the change (default: user@host)")
	if expires {
		cmd.Flags().DurationVar(&f.expiresIn, "expires-in", 0, "undo the change automatically after this duration (default: never)")
	}
}

func (f *markFlags) check(cmd *cobra.Command) error {
	if cmd.Flags().Changed("expires-in") && (f.expiresIn <= 0 || f.expiresIn > maxExpiry) {
		return cli.UsageError(cmd, "--expires-in is %v: it must be more than 0s and at most 366 days", f.expiresIn)
	}
	return cli.CheckByAndReason(cmd, f.by, f.reason)
}
