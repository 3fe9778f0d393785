// Package movenote marks the transfer with which an operator moves a singleton, so that the holder
// drains its run. The mark is part of the reason, which every release stores and shows.
package movenote

import "strings"

// mark is read by nodes of other releases, so it never changes.
const mark = "singleton move"

// Reason returns the reason of the transfer, given the operator's, which may be empty.
func Reason(reason string) string {
	if reason == "" {
		return mark
	}
	return mark + ": " + reason
}

// Marked reports whether the reason of a transfer was returned by [Reason].
func Marked(reason string) bool { return reason == mark || strings.HasPrefix(reason, mark+": ") }
