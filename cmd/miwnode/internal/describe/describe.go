// Package describe formats the values of the API that several commands show.
package describe

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/cli"
	"github.com/miwnode/miwnode/internal/wire"
)

// Instance returns the display name of a live instance.
func Instance(i wire.Instance) string {
	if strings.HasPrefix(i.InstanceID, "http:") {
		return cmp.Or(i.Name, i.InstanceID)
	}
	return i.NodeID
}

// Holder returns the name of a holder, or its short instance ID if it has none.
func Holder(h *wire.Holder) string { return cmp.Or(h.Name, cli.ShortID(h.InstanceID)) }

// Pause returns who paused a singleton, when and why.
func Pause(p wire.PausedSingleton) string {
	text := fmt.Sprintf("%q was paused %s ago by %s", p.Key, cli.Age(p.At), cmp.Or(p.By, "an operator"))
	if p.ExpiresIn > 0 {
		text += fmt.Sprintf(" for %v", p.ExpiresIn)
	}
	if p.Reason != "" {
		text += ": " + p.Reason
	}
	return text
}

// Attribution formats a reason and its author.
func Attribution(reason, by string) string {
	switch {
	case reason != "" && by != "":
		return fmt.Sprintf(": %s (%s)", reason, by)
	case reason != "":
		return ": " + reason
	case by != "":
		return " by " + by
	}
	return ""
}

// Expiry formats the time at which a mark expires, or returns "" if it does not.
func Expiry(at time.Time, d wire.Duration) string {
	if d == 0 {
		return ""
	}
	return " until " + formatClockTime(at.Add(time.Duration(d)), time.Now())
}

// formatClockTime formats t in UTC, with its date unless that is the date of now.
func formatClockTime(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.Format(time.DateOnly) == now.Format(time.DateOnly) {
		return t.Format("15:04:05Z")
	}
	return t.Format("2006-01-02 15:04:05Z")
}

// PendingRetry describes the attempt that a schedule waits for, or returns "".
func PendingRetry(s wire.Schedule) string {
	if s.RetryAt.IsZero() || s.LastRun == nil {
		return ""
	}
	return fmt.Sprintf("attempt %d of the run due at %s", s.LastRun.Attempt+1, WholeSeconds(s.LastRun.Due))
}

// WholeSeconds formats a time like a table does, without the fraction. It returns "" for the
// zero time.
func WholeSeconds(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}
