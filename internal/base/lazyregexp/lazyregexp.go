// Package lazyregexp compiles regular expressions at their first use. Package initialization runs
// in every command, guard and watchdog, and few of them need any.
package lazyregexp

import (
	"regexp"
	"sync"
)

// New returns a function that returns the compiled expression. That function panics if the
// expression is invalid.
func New(expr string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expr) })
}
