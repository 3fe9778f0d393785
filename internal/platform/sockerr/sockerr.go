// Package sockerr recognizes socket errors by their Unix names. On Windows, package syscall
// defines those names, but sockets return other numbers.
package sockerr

import (
	"errors"
	"slices"
)

// native maps a Unix error to its equivalents on this system. It is empty on Unix.
var native map[error][]error

// WithNative returns errs and their equivalents on this system.
func WithNative(errs ...error) []error {
	all := slices.Clone(errs)
	for _, err := range errs {
		all = append(all, native[err]...)
	}
	return all
}

// Is reports whether err matches one of targets, or an equivalent on this system.
func Is(err error, targets ...error) bool {
	return slices.ContainsFunc(WithNative(targets...), func(target error) bool { return errors.Is(err, target) })
}
