package usercode

import (
	"context"
	"errors"
	"net/http"
	"slices"
)

// UnsavedError is the error of a write of the application's state. It is a failure even if a
// cancellation caused it, because the next owner continues without that state.
type UnsavedError struct{ Err error }

func (e UnsavedError) Error() string { return e.Err.Error() }

// Unwrap returns the error of the write.
func (e UnsavedError) Unwrap() error { return e.Err }

// StoppedCleanly reports whether err, the result of work that was asked to stop, is nil or only
// reports that stop: it matches the error or cause of the work's ctx, or one of causes. If err joins
// several errors, that must hold for each. err must have passed [Check].
func StoppedCleanly(ctx context.Context, err error, causes ...error) bool {
	return matchesOnly(err, append([]error{context.Canceled, http.ErrServerClosed, ctx.Err(), context.Cause(ctx)}, causes...))
}

func matchesOnly(err error, causes []error) bool {
	for e := err; e != nil; e = errors.Unwrap(e) {
		switch wrapper := e.(type) {
		case UnsavedError, *PanicError:
			return false
		case interface{ Unwrap() []error }:
			isCause := slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(cause, e) })
			return isCause || !slices.ContainsFunc(wrapper.Unwrap(), func(part error) bool { return !matchesOnly(part, causes) })
		}
	}
	return err == nil || slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// ExitedCleanly is like [StoppedCleanly], for the exit code of a command as a shell reports it. A
// command is stopped with SIGTERM, and also with SIGKILL once ctx is done.
func ExitedCleanly(ctx context.Context, code int) bool {
	const terminated, killed = 128 + 15, 128 + 9
	return code == 0 || code == terminated || code == killed && ctx.Err() != nil
}
