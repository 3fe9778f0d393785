package cli

import (
	"fmt"
	"io"
	"time"

	"github.com/miwnode/miwnode/internal/base/printable"
)

// ShortDuration formats d, rounded to a precision that suits its size.
func ShortDuration(d time.Duration) string {
	switch {
	case d >= time.Minute || d <= -time.Minute:
		return d.Round(time.Second).String()
	case d >= time.Second || d <= -time.Second:
		return d.Round(10 * time.Millisecond).String()
	default:
		return d.Round(10 * time.Microsecond).String()
	}
}

// Count formats a number with its noun: "1 lease", "2 leases".
func Count(n uint64, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}

// PrintLine writes exactly one line, escaped by printable.Escape.
func PrintLine(w io.Writer, format string, args ...any) error {
	_, err := fmt.Fprintln(w, printable.Escape(fmt.Sprintf(format, args...)))
	return err
}

// Age formats the time since at, or returns a dash for the zero time.
func Age(at time.Time) string {
	if at.IsZero() {
		return "-"
	}
	return ShortDuration(time.Since(at).Round(time.Second))
}

// Collect returns the word for each item.
func Collect[T any](items []T, word func(T) string) (words []string) {
	for _, item := range items {
		words = append(words, word(item))
	}
	return words
}
