package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// Exit codes.
const (
	ExitFailed        = 1
	ExitUsage         = 2
	ExitUnreachable   = 69 // node unreachable, or no quorum
	ExitLeaseLost     = 75
	ExitWaitTimeout   = 124
	ExitNotExecutable = 126
	ExitNotFound      = 127
	ExitSignal        = 128
)

// exitError is an error with an exit code. If Err is nil, nothing is printed.
type exitError struct {
	Code int
	Err  error
}

func (e *exitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *exitError) Unwrap() error { return e.Err }

// WithExitCode returns an error that makes the process exit with code. If err is nil,
// nothing is printed.
func WithExitCode(code int, err error) error { return &exitError{Code: code, Err: err} }

// UsageError returns an error with the code ExitUsage that refers to the help of cmd.
func UsageError(cmd *cobra.Command, format string, args ...any) error {
	return &exitError{ExitUsage, fmt.Errorf(format+"; see %s --help", append(args, cmd.CommandPath())...)}
}

// Flatten returns the errors that were combined with errors.Join, or else err itself.
func Flatten(err error) []error {
	if exit, ok := err.(*exitError); ok && exit.Err != nil { //nolint:errorlint // the wrapper itself is looked through
		return Flatten(exit.Err)
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var all []error
		for _, e := range joined.Unwrap() {
			all = append(all, Flatten(e)...)
		}
		return all
	}
	return []error{err}
}
